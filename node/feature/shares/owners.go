package shares

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// This file applies the records that volumes have of their owners (SAFETY §8.20).

// serverPollInterval is how often a creation asks whether its file server has started.
const serverPollInterval = 250 * time.Millisecond

// lastIDOf returns the ID above which no volume of the servers has a chosen ID.
func lastIDOf(servers statuses) (last uint32) {
	const limit = 1 << 29 // a damaged record must not use up all IDs
	for _, s := range servers {
		if s.Owners != nil {
			last = max(last, min(limit, s.Owners.LastID))
		}
	}
	return last
}

// reserveIDs is the leader task that raises Sharing.LastID above the IDs of a volume whose file server
// has started. The cluster then avoids these IDs even while that server is stopped.
func (f *shares) reserveIDs(ctx context.Context) {
	owner := func(x *service.Service) uint64 {
		if x.IsNAS() && runs(x) {
			return x.Seq
		}
		return 0
	}
	if !slices.ContainsFunc(f.state().List(), func(x *service.Service) bool { return owner(x) > f.reserved[x.Name] }) {
		return
	}
	st := f.state()
	servers := f.queryServers(st)
	if last := lastIDOf(servers); last > st.Sharing.LastID {
		if err := f.commitUnlessBusy(ctx, st, service.ShareChange{LastID: last}); err != nil {
			f.Log.Debug("cannot reserve the user IDs of a share's volume", zap.Error(err))
			return
		}
	}
	for name := range servers {
		if x := st.Services[name]; x != nil {
			f.reserved[name] = owner(x)
		}
	}
}

// awaitServer waits until the file server of a service has compared its volume with the current
// accounts. It returns the status of all file servers.
func (f *shares) awaitServer(ctx context.Context, name string, version uint64) (statuses, error) {
	for ctx.Err() == nil {
		st := f.state()
		servers := f.queryServers(st)
		if s, ok := servers[name]; ok && s.Version >= version {
			return servers, nil
		}
		if x := st.Services[name]; x == nil || x.Disabled || x.Owner == nil && len(x.Failures) > 0 {
			return nil, api.Errorf(api.CodeRefused, advice.Run("service show %s", name),
				"service %s is not running, so the owners of its files cannot be checked; start it, and repeat the command", name)
		}
		select {
		case <-time.After(serverPollInterval):
		case <-ctx.Done():
		}
	}
	return nil, api.Errorf(api.CodeTimeout, "repeat the command, which continues where it stopped",
		"service %s has not started yet, so the owners of its files cannot be checked", name)
}

// adoption is the change that creates the first share on an existing volume.
type adoption struct {
	service.ShareChange
	notes []string // the warnings for the administrator
}

func (a *adoption) note(format string, args ...any) {
	a.notes = append(a.notes, fmt.Sprintf(format, args...))
}

// adopt returns the change that creates a share and imports the accounts of its volume. servers must
// have the share's service.
func adopt(s service.Sharing, servers statuses, share nasconf.Share, q api.ShareSettings) (adoption, error) {
	server := servers[share.Service]
	a := adoption{ShareChange: putShare(share)}
	if server.Owners == nil {
		a.note("the file server is too old to check whose files the volume has; the users must have their old IDs")
		return a, nil
	}
	if list := server.Conflicts; len(list) > 0 {
		return a, api.Errorf(api.CodeRefused, "remove those accounts, starting with "+
			advice.Run("%s remove %s", list[0].Noun(), list[0].Name)+", or give them the files with "+
			advice.Run("service edit %s --set nas:accept_owners=%s", share.Service, list.Token())+"; then repeat the command",
			"cannot serve the volume of service %s: %s", share.Service, list)
	}
	a.LastID = lastIDOf(servers)
	a.importAccounts(s, servers, server.Owners)
	if old, ok := server.Owners.Shares[share.Name]; ok {
		share = withSettings(withRestrictions(share, old), q)
		a.Shares[share.Name] = &share
	}
	for _, old := range nasconf.Sorted(server.Owners.Shares) {
		if old.Name != share.Name {
			a.note("the volume also has the share %s, which allowed %s", old.Name, formatGrants(old.Allow))
		}
	}
	if _, err := s.With(&a.ShareChange); err != nil {
		return a, api.Errorf(api.CodeUsage, "create the missing accounts or pass another --allow, and repeat the command",
			"%s", strings.Join(append([]string{err.Error()}, a.notes...), "; "))
	}
	return a, nil
}

// withRestrictions returns a share with the comment and the limits of its recorded settings. The
// protocols, NFS networks and guests are left out, because they would widen the access.
func withRestrictions(share, recorded nasconf.Share) nasconf.Share {
	share.Allow, share.Quota, share.Comment = recorded.Allow, recorded.Quota, recorded.Comment
	share.SMBEncrypt = recorded.SMBEncrypt && share.SMB && share.Guest == ""
	if share.SMB {
		share.SMBNetworks = recorded.SMBNetworks
	}
	return share
}

func formatGrants(grants []nasconf.Grant) string {
	if len(grants) == 0 {
		return "everyone"
	}
	return strings.Join(convert(grants, func(g nasconf.Grant) string { return g.Name + ":" + g.Access }), ",")
}

// importAccounts adds the recorded accounts whose names and IDs are free in the cluster and on all
// other volumes. An imported user joins only imported groups, so the user gains no right to other shares.
func (a *adoption) importAccounts(s service.Sharing, servers statuses, o *nasconf.Owners) {
	a.Users, a.Groups = map[string]*nasconf.User{}, map[string]*nasconf.Group{}
	own := nasconf.Owners{}.With(&nasconf.Config{Catalog: s.Catalog})
	importable := func(noun, name string, id uint32, alone nasconf.Catalog) bool {
		if s.Users[name].Name != "" || s.Groups[name].Name != "" {
			if have := max(s.Users[name].UID, s.Groups[name].GID); have != id {
				a.note("%s has ID %d on the volume and ID %d in the cluster, and so does not get its old files", name, id, have)
			}
			return false
		}
		if len(own.Conflicts(&alone)) > 0 { // the administrator has given the files to another account
			return false
		}
		for _, other := range slices.Sorted(maps.Keys(servers)) {
			if x := servers[other].Owners; x != nil && len(x.Conflicts(&alone)) > 0 {
				a.note("%s %s is not imported, because its ID %d has belonged to another account on service %s", noun, name, id, other)
				return false
			}
		}
		return true
	}
	for _, g := range nasconf.Sorted(o.Groups) {
		if importable("group", g.Name, g.GID, nasconf.Catalog{Groups: map[string]nasconf.Group{g.Name: g}}) {
			a.Groups[g.Name] = &g
		}
	}
	for _, u := range nasconf.Sorted(o.Users) {
		if importable("user", u.Name, u.UID, nasconf.Catalog{Users: map[string]nasconf.User{u.Name: u}}) {
			u.Groups = slices.DeleteFunc(slices.Clone(u.Groups), func(group string) bool { return a.Groups[group] == nil })
			a.Users[u.Name] = &u
		}
	}
	if len(a.Groups) > 0 {
		a.note("these groups were imported from the volume: %s", strings.Join(slices.Sorted(maps.Keys(a.Groups)), ", "))
	}
	if names := slices.Sorted(maps.Keys(a.Users)); len(names) > 0 {
		a.note("these users were imported from the volume, without passwords: %s; set each password with %s",
			strings.Join(names, ", "), advice.Run("share user edit %s --ask-password", names[0]))
	}
}
