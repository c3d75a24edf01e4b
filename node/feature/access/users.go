package access

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

func (a *Access) userRoutes(mux *httpapi.Router) {
	feature.ReadList(a.View, mux, api.RouteListUsers, "UserList", func(status.View) []api.User { return a.users() })
	httpapi.Change(mux, api.RouteCreateUser, a.userCreate)
	httpapi.Change(mux, api.RouteSetUser, a.userSet)
	httpapi.Change(mux, api.RouteRemoveUser, a.userRemove)
	httpapi.Change(mux, api.RouteCreateUserCertificate, a.userCertificate)
	httpapi.Change(mux, api.RouteCreateAdminCertificate, a.adminCertificate)
}

func (a *Access) users() (out []api.User) {
	in := a.inventory()
	valid := map[string]int{}
	for _, c := range in.credentials() {
		if c.Kind == api.KindUser && usable(c) {
			valid[c.Name]++
		}
	}
	for _, name := range slices.Sorted(maps.Keys(in.Users)) {
		out = append(out, api.User{Name: name, Role: api.Role(in.Users[name].Role), Credentials: valid[name]})
	}
	return out
}

func (a *Access) user(name string) (u records.User, ok bool) {
	a.Cluster().Read(func(v machines.View) { u, ok = v.Access.User(name) })
	return u, ok
}

func (a *Access) userCreate(ctx context.Context, _ api.Principal, q api.UserCreate) (api.Certificate, error) {
	return a.certificate(a.issue(ctx, pki.User, q.Name, q.CredentialCreate,
		records.CredentialAdd{Mode: records.ToNew, Role: string(q.Role)}))
}

func (a *Access) userCertificate(ctx context.Context, _ api.Principal,
	req api.Named[api.CredentialCreate]) (api.Certificate, error) {
	q := req.Body
	return a.certificate(a.issue(ctx, pki.User, req.Name, q,
		records.CredentialAdd{Mode: records.ToExisting}))
}

// adminCertificate issues a certificate that clients of earlier releases can read. A node that has
// no record of such a certificate takes its holder for an administrator, so no other role gets one.
func (a *Access) adminCertificate(ctx context.Context, _ api.Principal, q api.CertificateRequest) (api.Certificate, error) {
	if u, ok := a.user(q.Name); ok && u.Role != records.RoleAdmin {
		return api.Certificate{}, api.Errorf(api.CodeExists, advice.Run("user certificate %s DIR", q.Name),
			"user %s has the role %s, so it cannot get an administrator's certificate", q.Name, u.Role)
	}
	return a.certificate(a.issue(ctx, pki.Admin, q.Name, api.CredentialCreate{CSR: q.CSR},
		records.CredentialAdd{Mode: records.ToAdmin}))
}

// certificate returns the answer to a request for a user's certificate.
func (a *Access) certificate(x issued, err error) (api.Certificate, error) {
	if err != nil {
		return api.Certificate{}, err
	}
	c := api.Certificate{APIVersion: api.Version, Name: x.Name, Ends: x.Expires, Cert: x.cert, CAs: a.authorities()}
	if u, ok := a.user(x.Name); ok {
		c.Role, c.Credential = api.Role(u.Role), x.ID()
	}
	a.Event("certificate", "a certificate was issued to user "+x.Name, map[string]any{"name": x.Name})
	return c, nil
}

func (a *Access) userSet(ctx context.Context, _ api.Principal, req api.Named[api.UserSet]) (api.User, error) {
	q := req.Body
	u, err := apply[records.User](ctx, a, records.UserSet{Name: req.Name, Role: string(q.Role)})
	if err != nil {
		return api.User{}, err
	}
	for _, x := range a.users() {
		if x.Name == u.Name {
			return x, nil
		}
	}
	return api.User{Name: u.Name, Role: api.Role(u.Role)}, nil
}

func (a *Access) userRemove(ctx context.Context, _ api.Principal, req api.UserRemove) (api.Done, error) {
	name := req.Name
	if _, ok := a.user(name); !ok && !req.Unrecorded {
		return a.RevokeLink(ctx, name, api.Errorf(api.CodeNotFound,
			"clusteradm user list; add --unrecorded for an administrator whose certificate was not used since the upgrade",
			"user %q not found", name))
	}
	res, err := a.Apply(ctx, records.UserRemove{Name: name})
	if existed, _ := res.Value.(bool); !existed {
		return httpapi.Done(res, err,
			fmt.Sprintf("the cluster has no record of user %s, and now refuses any earlier certificate with that name", name))
	}
	return httpapi.Done(res, err, fmt.Sprintf("user %s is removed, and all its certificates are revoked", name))
}

// RevokeLink invalidates the unused link to the web console for a user, who may not exist yet. It returns
// the error notFound if there is no such link.
func (a *Access) RevokeLink(ctx context.Context, name string, notFound error) (api.Done, error) {
	var links []records.Link
	a.Cluster().Read(func(v machines.View) { links = slices.Collect(maps.Values(v.Access.Console().Links)) })
	now := a.Clock.Wall()
	if !slices.ContainsFunc(links, func(l records.Link) bool { return l.User == name && now.Before(l.Expires) }) {
		return api.Done{}, notFound
	}
	// A link replaces the user's previous link. This one has expired, and its secret is discarded.
	add := records.LinkAdd{ID: fmt.Sprintf("%x", sha256.Sum256([]byte(rand.Text()))),
		Link: records.Link{User: name, Expires: now}, Now: now.Add(-time.Second)}
	if _, exists := a.user(name); !exists {
		add.Link.Role = string(api.RoleViewer)
	}
	res, err := a.Apply(ctx, add)
	return httpapi.Done(res, err, "the unused link of user "+name+" to the web console is no longer valid")
}
