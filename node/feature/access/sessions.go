package access

import (
	"net/http"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// CompletedRotations returns the number of the last key rotation that is complete. A rotation
// invalidates the sessions and links of the web console, as it does the certificates of users.
func (a *Access) CompletedRotations() uint64 {
	c, _ := a.Keys.Change()
	if c.Open() {
		return c.Number - 1
	}
	return c.Number
}

// resolveSession returns the user of a session of the web console.
func (a *Access) resolveSession(c httpapi.Certificate) verdict {
	now, rotations := a.Clock.Wall(), a.CompletedRotations()
	out := deny(api.ReasonNoSession, "log in again", "the session has expired or was closed")
	a.Cluster().Read(func(v machines.View) {
		s, recorded := v.Access.Session(c.Key)
		name, valid := s.User, recorded && now.Before(s.Expires) && s.Rotation >= rotations
		if c.Stamp != "" {
			login, _ := v.Access.Login(c.Name)
			name, valid = c.Name, login.Stamp() == c.Stamp && now.Before(c.NotAfter) && v.Access.ConsoleEnabled()
		}
		if user, known := v.Access.User(name); known && valid {
			out = verdict{principal: api.Principal{Kind: api.KindUser, Name: name, Role: api.Role(user.Role), Key: c.Key}}
		}
	})
	return out
}

// Audit writes the audit entry of a successful request that has no route, such as a login. The
// request r supplies only the caller's address.
func (a *Access) Audit(r *http.Request, p api.Principal, path string) {
	r = httpapi.WithCaller(r.Clone(r.Context()), httpapi.Caller{Principal: p})
	r.URL.Path, r.URL.RawPath = path, ""
	a.awaitAudit(a.audit.add(r, new(api.Declaration), a.origin(), document{}, nil))
}
