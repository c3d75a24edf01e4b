package access

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

func (a *Access) credentialRoutes(mux *httpapi.Router) {
	feature.ReadList(a.View, mux, api.RouteListCredentials, "CredentialList",
		func(status.View) []api.Credential { return a.inventory().credentials() })
	httpapi.Change(mux, api.RouteRenewCredential, a.renew)
	httpapi.Change(mux, api.RouteRevokeCredential, a.revoke)
}

func (in *inventory) find(id string) (api.Credential, error) {
	for _, c := range in.credentials() {
		if strings.EqualFold(c.ID, id) {
			return c, nil
		}
	}
	return api.Credential{}, api.Errorf(api.CodeNotFound, "clusteradm credential list", "credential %q not found", id)
}

// replacement returns the command that creates a new credential for the holder of c.
func replacement(c api.Credential) string {
	switch c.Kind {
	case api.KindUser:
		return advice.Run("user certificate %s DIR", c.Name)
	case api.KindJoin:
		return "clusteradm token create"
	}
	file := c.Name + "-" + c.ID[:4] + ".token" // the old file may still exist
	return advice.Run("%s token create %s %s", string(c.Kind), c.Name, file)
}

func (a *Access) renew(ctx context.Context, _ api.Principal, req api.Identified[api.CredentialRenew]) (api.Credential, error) {
	q := req.Body
	life, err := lifetime(q.ValidFor)
	if err != nil {
		return api.Credential{}, err
	}
	in := a.inventory()
	c, err := in.find(req.ID)
	switch {
	case err != nil:
		return api.Credential{}, err
	case c.Kind == api.KindJoin:
		return api.Credential{}, api.Errorf(api.CodeRefused, replacement(c), "a join token cannot be renewed")
	case c.Tenant != "":
		return api.Credential{}, api.Errorf(api.CodeRefused, "clusteradm host list",
			"the key of the managed host %s does not expire", c.Name)
	case !renewable(c):
		return api.Credential{}, api.Errorf(api.CodeRefused, replacement(c), "cannot renew credential %s: its state is %s", c.ID, c.State).
			WithReason(api.ReasonRevoked)
	}

	now := in.now.UTC().Truncate(time.Second)
	var cmd fsm.Command = records.CredentialRenew{ID: c.ID, Now: now, Expires: now.Add(life)}
	if c.Kind == api.KindHost {
		cmd = storage.HostChange{Name: c.Name, Key: in.storage.Hosts[c.Name].Key, Issued: now, Expires: now.Add(life)}
	}
	if _, err := a.Apply(ctx, cmd); err != nil {
		return api.Credential{}, err
	}
	return a.inventory().find(c.ID)
}

func (a *Access) revoke(ctx context.Context, _ api.Principal, req api.ByID) (api.Done, error) {
	in := a.inventory()
	c, err := in.find(req.ID)
	if err != nil {
		return api.Done{}, err
	}
	switch c.Kind {
	case api.KindJoin:
		res, err := a.Apply(ctx, members.TokenRevoke{ID: c.ID})
		return httpapi.Done(res, err, "join token "+c.ID+" is revoked")
	case api.KindHost:
		return a.revokeHost(ctx, in.storage, c.Name)
	}
	text := "credential " + c.ID + " of " + string(c.Kind) + " " + c.Name + " is revoked"
	if c.Kind == api.KindTenant && in.storage.UsageOf(c.Name).Hosts > 0 {
		text += "; the tenant's hosts keep their keys and disks, so check them with clusteradm host list"
	}
	res, err := a.Apply(ctx, records.CredentialRevoke{ID: c.ID})
	return httpapi.Done(res, err, text)
}

func (a *Access) revokeHost(ctx context.Context, s *storage.State, name string) (api.Done, error) {
	var disks []string
	for _, v := range s.DisksOfHost(name) {
		disks = append(disks, v.Name)
	}
	res, err := a.Apply(ctx, storage.HostChange{Name: name, Key: s.Hosts[name].Key, Revoke: true})
	if err != nil {
		return api.Done{}, err
	}
	text := "the token of host " + name + " is revoked"
	if len(disks) > 0 {
		text += ", and its disks are detached: " + strings.Join(disks, ", ")
	}
	if others := hostsWithSameKey(s, s.Hosts[name]); len(others) > 0 {
		text += "; the same key is still valid for " + strings.Join(others, ", ") + " until you revoke it there too"
	}
	return a.Settled(ctx, res, nil, text)
}

// hostsWithSameKey returns the other hosts of h's owner that have its key, as cloned machines do. They are not
// revoked automatically, because a host can register a key without having it, and could thus cut off another host.
func hostsWithSameKey(s *storage.State, h *storage.Host) (names []string) {
	for name, other := range s.Hosts {
		if name != h.Name && other.Tenant == h.Tenant && other.Key == cmp.Or(h.Key, h.RevokedKey) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
