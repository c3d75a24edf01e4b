package shares

import (
	"cmp"
	"context"
	"maps"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// This file keeps the newer settings from the file servers of release 0.3.0, and converts the shares of that release.

// conversionWaits reports whether the shares keep the permissions of release 0.3.0 until "upgrade run".
func (f *shares) conversionWaits(st *service.State) bool {
	return !st.Sharing.WholeTree && len(st.Sharing.Shares) > 0 && f.AwaitsUpgrade()
}

// checkSupported returns an error if a file server would ignore or refuse a change.
func (f *shares) checkSupported(st *service.State, c service.ShareChange) error {
	// A change that adds nothing new must not depend on the reply of a node, because it may revoke access.
	c.Users, c.Groups = maps.Clone(c.Users), maps.Clone(c.Groups)
	maps.DeleteFunc(c.Users, func(name string, u *nasconf.User) bool { return u != nil && u.UID == st.Sharing.Users[name].UID })
	maps.DeleteFunc(c.Groups, func(name string, g *nasconf.Group) bool { return g != nil && g.GID == st.Sharing.Groups[name].GID })
	if c.HasLowID() {
		return f.requireCurrentServers(st, "", "an ID below 1000")
	}
	for _, s := range c.Shares {
		if s != nil && s.HasFormat4Settings() && !st.Sharing.Shares[s.Name].HasFormat4Settings() {
			return f.requireCurrentServers(st, s.Service, "each of --smb-networks, --smb-encrypt, --admins, --convert, insecure and all_squash")
		}
	}
	return nil
}

// requireCurrentServers returns an error while the conversion waits, or if the file server of a
// service was started by release 0.3.0. If name is empty, it checks all services.
func (f *shares) requireCurrentServers(st *service.State, name, feature string) error {
	_, err := f.queryCurrentServers(st, name, feature)
	return err
}

// queryCurrentServers is like requireCurrentServers, but also returns the status of the file servers.
func (f *shares) queryCurrentServers(st *service.State, name, feature string) (statuses, error) {
	if f.conversionWaits(st) {
		return nil, api.Errorf(api.CodeRefused, advice.Run("upgrade run"),
			"%s needs the conversion of the shares from release 0.3.0, which waits until the upgrade is completed", feature)
	}
	servers := f.queryServers(st)
	return servers, checkCurrentServers(st, servers, name, feature)
}

func checkCurrentServers(st *service.State, servers statuses, name, feature string) error {
	for _, x := range st.List() {
		switch server, reported := servers[x.Name]; {
		case cmp.Or(name, x.Name) != x.Name:
		case isSilent(servers, x):
			return api.Errorf(api.CodeTimeout, "repeat the command",
				"%s needs a current file server, but %s has not reported that of service %s", feature, x.Owner.Node, x.Name)
		case reported && server.Files == nil:
			return api.Errorf(api.CodeRefused, advice.Run("service restart %s", x.Name),
				"%s needs a current file server, but that of service %s has been running since before the upgrade", feature, x.Name)
		}
	}
	return nil
}

// startConversion is the leader task that sets Catalog.WholeTree after an upgrade.
func (f *shares) startConversion(ctx context.Context) {
	st := f.state()
	if st.Sharing.WholeTree || len(st.Sharing.Shares) == 0 || f.conversionWaits(st) {
		return
	}
	if err := f.commitUnlessBusy(ctx, st, service.ShareChange{}); err != nil {
		f.Log.Debug("cannot start the conversion of the shares", zap.Error(err))
	}
}

// adviseConversion reports each share whose files the conversion will change. The entries are advice,
// because the shares work as they did in their release.
func adviseConversion(st *service.State) (out []api.Problem) {
	for _, s := range nasconf.Sorted(st.Sharing.Shares) {
		if len(s.Allow) == 0 {
			continue
		}
		what := "share " + s.Name + " still has the permissions of release 0.3.0"
		if len(s.NFS) > 0 {
			what += ", so over NFS its allow list guards only the top directory"
		}
		out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemShareAllowNotEnforced, Kind: "share", Name: s.Name,
			What: what, Cause: "the conversion changes the permissions of the share's files, so the migration has not started it",
			Action: "complete the upgrade, which starts the conversion", Command: advice.Run("upgrade run")})
	}
	return out
}
