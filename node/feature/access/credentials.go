package access

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

func (a *Access) credentialRoutes(mux *httpapi.Router) {
	feature.ReadList(a.View, mux, api.PathCredentials, "CredentialList",
		func(status.View) []api.Credential { return a.inventory().credentials() })
	mux.Change("POST "+api.PathCredentials+"/{id}/renew", a.renew)
	mux.Change("DELETE "+api.PathCredentials+"/{id}", a.revoke)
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
		return "clusteradm user certificate " + c.Name + " DIR"
	case api.KindJoin:
		return "clusteradm token create"
	}
	file := c.Name + "-" + c.ID[:4] + ".token" // the old file may still exist
	return "clusteradm " + string(c.Kind) + " token create " + c.Name + " " + file
}

func (a *Access) renew(r *http.Request) (any, error) {
	q, err := decode[api.CredentialRenew](a, r, "renewing a credential")
	if err != nil {
		return nil, err
	}
	life, err := lifetime(q.ValidFor)
	if err != nil {
		return nil, err
	}
	in := a.inventory()
	c, err := in.find(r.PathValue("id"))
	switch {
	case err != nil:
		return nil, err
	case c.Kind == api.KindJoin:
		return nil, api.Errorf(api.CodeRefused, replacement(c), "a join token cannot be renewed")
	case c.Tenant != "":
		return nil, api.Errorf(api.CodeRefused, "clusteradm host list",
			"the key of the managed host %s does not expire", c.Name)
	case !renewable(c):
		return nil, api.Errorf(api.CodeRefused, replacement(c), "cannot renew credential %s: its state is %s", c.ID, c.State).
			WithReason(api.ReasonRevoked)
	}

	now := in.now.UTC().Truncate(time.Second)
	var cmd fsm.Command = records.CredentialRenew{ID: c.ID, Now: now, Expires: now.Add(life)}
	if c.Kind == api.KindHost {
		cmd = storage.HostChange{Name: c.Name, Key: in.storage.Hosts[c.Name].Key, Issued: now, Expires: now.Add(life)}
	}
	if _, err := a.Apply(r.Context(), cmd); err != nil {
		return nil, err
	}
	return a.inventory().find(c.ID)
}

func (a *Access) revoke(r *http.Request) (any, error) {
	in := a.inventory()
	c, err := in.find(r.PathValue("id"))
	if err != nil {
		return nil, err
	}
	switch c.Kind {
	case api.KindJoin:
		res, err := a.Apply(r.Context(), members.TokenRevoke{ID: c.ID})
		return httpapi.Done(res, err, "join token "+c.ID+" is revoked")
	case api.KindHost:
		return a.revokeHost(r.Context(), in.storage, c.Name)
	}
	text := "credential " + c.ID + " of " + string(c.Kind) + " " + c.Name + " is revoked"
	if c.Kind == api.KindTenant && in.storage.UsageOf(c.Name).Hosts > 0 {
		text += "; the tenant's hosts keep their keys and disks, so check them with clusteradm host list"
	}
	res, err := a.Apply(r.Context(), records.CredentialRevoke{ID: c.ID})
	return httpapi.Done(res, err, text)
}

func (a *Access) revokeHost(ctx context.Context, s *storage.State, name string) (any, error) {
	if !a.enabled() {
		return nil, api.Errorf(api.CodeRefused,
			"clusteradm disk detach VOLUME --host "+name+" for each of its disks, then clusteradm host remove "+name,
			"the cluster uses format %d, but format %d is required for revoking a token", a.Format(), records.Format)
	}
	var disks []string
	for _, v := range s.DisksOfHost(name) {
		disks = append(disks, v.Name)
	}
	res, err := a.Apply(ctx, storage.HostChange{Name: name, Key: s.Hosts[name].Key, Revoke: true})
	if err != nil {
		return nil, err
	}
	a.Settle(ctx, res.Index)
	text := "the token of host " + name + " is revoked"
	if len(disks) > 0 {
		text += ", and its disks are detached: " + strings.Join(disks, ", ")
	}
	return httpapi.Done(res, nil, text)
}
