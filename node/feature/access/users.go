package access

import (
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

func (a *Access) userRoutes(mux *httpapi.Router) {
	feature.ReadList(a.View, mux, api.PathUsers, "UserList", func(status.View) []api.User { return a.users() })
	mux.Change("POST "+api.PathUsers, a.userCreate)
	mux.Change("POST "+api.PathUsers+"/{name}", a.userSet)
	mux.Change("DELETE "+api.PathUsers+"/{name}", a.userRemove)
	mux.Change("POST "+api.PathUsers+"/{name}/certificates", a.userCertificate)
	mux.Change("POST "+api.PathCertificate, a.adminCertificate)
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

func (a *Access) userCreate(r *http.Request) (any, error) {
	q, err := decode[api.UserCreate](a, r, "users")
	if err != nil {
		return nil, err
	}
	return a.certificate(a.issue(r.Context(), pki.User, q.Name, q.CredentialCreate,
		records.CredentialAdd{Mode: records.ToNew, Role: string(q.Role)}))
}

func (a *Access) userCertificate(r *http.Request) (any, error) {
	q, err := decode[api.CredentialCreate](a, r, "users")
	if err != nil {
		return nil, err
	}
	return a.certificate(a.issue(r.Context(), pki.User, r.PathValue("name"), q,
		records.CredentialAdd{Mode: records.ToExisting}))
}

// adminCertificate issues a certificate that clients of earlier releases can read. A node that has
// no record of such a certificate takes its holder for an administrator, so no other role gets one.
func (a *Access) adminCertificate(r *http.Request) (any, error) {
	q, err := httpapi.Decode[api.CertificateRequest](r)
	if err != nil {
		return nil, err
	}
	if u, ok := a.user(q.Name); ok && u.Role != records.RoleAdmin {
		return nil, api.Errorf(api.CodeExists, "clusteradm user certificate "+q.Name+" DIR",
			"user %s has the role %s, so it cannot get an administrator's certificate", q.Name, u.Role)
	}
	return a.certificate(a.issue(r.Context(), pki.Admin, q.Name, api.CredentialCreate{CSR: q.CSR},
		records.CredentialAdd{Mode: records.ToAdmin}))
}

// certificate returns the answer to a request for a user's certificate.
func (a *Access) certificate(x issued, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	c := api.Certificate{APIVersion: api.Version, Name: x.Name, Ends: x.Expires, Cert: x.cert, CAs: a.authorities()}
	if u, ok := a.user(x.Name); ok {
		c.Role, c.Credential = api.Role(u.Role), x.ID()
	}
	a.Event("certificate", "a certificate was issued to user "+x.Name, map[string]any{"name": x.Name})
	return c, nil
}

func (a *Access) userSet(r *http.Request) (any, error) {
	q, err := decode[api.UserSet](a, r, "users")
	if err != nil {
		return nil, err
	}
	u, err := apply[records.User](r.Context(), a, records.UserSet{Name: r.PathValue("name"), Role: string(q.Role)})
	if err != nil {
		return nil, err
	}
	for _, x := range a.users() {
		if x.Name == u.Name {
			return x, nil
		}
	}
	return api.User{Name: u.Name, Role: api.Role(u.Role)}, nil
}

func (a *Access) userRemove(r *http.Request) (any, error) {
	name := r.PathValue("name")
	if err := a.require("users"); err != nil {
		return nil, err
	}
	if _, ok := a.user(name); !ok && r.URL.Query().Get("unrecorded") != "1" {
		return nil, api.Errorf(api.CodeNotFound,
			"clusteradm user list; add --unrecorded for an administrator whose certificate was not used since the upgrade",
			"user %q not found", name)
	}
	res, err := a.Apply(r.Context(), records.UserRemove{Name: name})
	if existed, _ := res.Value.(bool); !existed {
		return httpapi.Done(res, err,
			fmt.Sprintf("the cluster has no record of user %s, and now refuses any earlier certificate with that name", name))
	}
	return httpapi.Done(res, err, fmt.Sprintf("user %s is removed, and all its certificates are revoked", name))
}

// decode reads the document of a request that needs cluster format 3 for what.
func decode[T any](a *Access, r *http.Request, what string) (T, error) {
	q, err := httpapi.Decode[T](r)
	if err == nil {
		err = a.require(what)
	}
	return q, err
}
