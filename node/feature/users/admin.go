package users

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// The lifetime of a link.
const (
	defaultLinkLife = 10 * time.Minute
	maxLinkLife     = 7 * 24 * time.Hour
)

func (u *Users) adminRoutes(mux *httpapi.Router) {
	feature.ReadList(u.View, mux, api.RouteListWebUsers, "WebUserList", u.listUsers)
	feature.ReadList(u.View, mux, api.RouteListWebSessions, "WebLoginList", u.listSessions)
	httpapi.Change(mux, api.RouteCreateWebLink, u.linkCreate)
	httpapi.Change(mux, api.RouteDisableWeb, u.disable)
	httpapi.Change(mux, api.RouteCloseWebSession, u.sessionClose)
	httpapi.Change(mux, api.RouteRemoveWebUser, u.loginDelete)
	httpapi.Change(mux, api.RouteLogOutWebUser, u.userLogout)
	httpapi.Change(mux, api.RouteResetSecondFactor, u.totpReset)
}

// snapshot returns the console's records without the sessions that are no longer valid.
func (u *Users) snapshot() (c records.Console) {
	now, rotations := u.now(), u.access.CompletedRotations()
	u.Cluster().Read(func(v machines.View) { c = v.Access.Console() })
	maps.DeleteFunc(c.Sessions, func(_ string, s records.Session) bool {
		return !now.Before(s.Expires) || s.Rotation < rotations
	})
	return c
}

func (u *Users) listUsers(status.View) (out []api.WebUser) {
	c, sessions := u.snapshot(), map[string]int{}
	for _, s := range c.Sessions {
		sessions[s.User]++
	}
	for _, name := range slices.Sorted(maps.Keys(c.Logins)) {
		user, _ := u.user(name)
		out = append(out, api.WebUser{Name: name, Role: api.Role(user.Role), TOTP: c.Logins[name].TOTP,
			Sessions: sessions[name], LastLogin: c.Logins[name].Last})
	}
	return out
}

func (u *Users) listSessions(status.View) (out []api.WebLogin) {
	for id, s := range u.snapshot().Sessions {
		out = append(out, api.WebLogin{ID: publicID(s.User, id), User: s.User, Address: s.Address, Created: s.Created,
			LastActive: s.Active, Expires: s.Expires})
	}
	slices.SortFunc(out, func(a, b api.WebLogin) int {
		return cmp.Or(cmp.Compare(a.User, b.User), a.Created.Compare(b.Created), cmp.Compare(a.ID, b.ID))
	})
	return out
}

func (u *Users) linkCreate(ctx context.Context, who api.Principal, q api.WebLinkCreate) (api.WebLink, error) {
	if q.ValidFor < 0 || q.ValidFor > maxLinkLife {
		return api.WebLink{}, api.Errorf(api.CodeUsage, "", "invalid lifetime %s: must be more than 0 and at most 7 days", q.ValidFor)
	}
	now := u.now()
	link := records.Link{User: q.User, Role: string(q.Role), Expires: now.Add(cmp.Or(q.ValidFor, defaultLinkLife)),
		Rotation: u.access.CompletedRotations()}
	if who.Kind == api.KindUser {
		link.By = who.Name
	}
	user, exists := u.user(q.User)
	switch {
	case q.User == "":
		link.Role = cmp.Or(link.Role, records.RoleAdmin)
	case exists && link.Role != "": // an invitation must not hand over another person's account
		return api.WebLink{}, api.Errorf(api.CodeExists,
			"choose another name; to set that user's password, run "+advice.Run("web link --user %s", q.User),
			"user %s already exists with the role %s", q.User, user.Role)
	case !exists && link.Role == "":
		return api.WebLink{}, api.Errorf(api.CodeNotFound, "clusteradm user list, or add --role to create the user",
			"user %q not found", q.User)
	}
	secret := newSecret()
	add := records.LinkAdd{ID: hashOf(secret), Link: link, Now: now}
	if err := add.Validate(); err != nil {
		return api.WebLink{}, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	if _, err := u.Apply(ctx, add); err != nil {
		return api.WebLink{}, err
	}
	return api.WebLink{APIVersion: api.Version, Path: "/enter#" + secret, User: q.User,
		Role: api.Role(cmp.Or(link.Role, user.Role)), Expires: link.Expires}, nil
}

func (u *Users) disable(ctx context.Context, _ api.Principal, _ api.Empty) (api.Done, error) {
	res, err := u.Apply(ctx, records.ConsoleDisable{})
	return httpapi.Done(res, err, "the web console is disabled, and its sessions and links are invalid")
}

func (u *Users) sessionClose(ctx context.Context, _ api.Principal, req api.ByID) (api.Done, error) {
	for id, s := range u.snapshot().Sessions {
		if publicID(s.User, id) == req.ID {
			res, err := u.Apply(ctx, records.SessionClose{Family: s.Family})
			return httpapi.Done(res, err, "the session of user "+s.User+" is closed")
		}
	}
	return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm web user sessions", "session %q not found", req.ID)
}

// namedLogin returns the user in the path of r, and the user's login.
func (u *Users) namedLogin(name string) (records.Login, error) {
	login, ok := u.loginOf(name)
	if !ok {
		return login, api.Errorf(api.CodeNotFound, "clusteradm web user list",
			"user %q has no login to the web console", name)
	}
	return login, nil
}

func (u *Users) loginDelete(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	name := req.Name
	login, err := u.namedLogin(name)
	if err != nil {
		return u.access.RevokeLink(ctx, name, err)
	}
	res, err := u.Apply(ctx, records.LoginSet{User: name, Stamp: login.Stamp(), Delete: true})
	return httpapi.Done(res, err, "user "+name+" can no longer log in to the web console")
}

func (u *Users) userLogout(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	name := req.Name
	_, err := u.namedLogin(name)
	if err != nil {
		return api.Done{}, err
	}
	res, err := u.Apply(ctx, records.SessionClose{User: name})
	closed, _ := res.Value.(int)
	return httpapi.Done(res, err, fmt.Sprintf("all sessions of user %s are closed (%d)", name, closed))
}

func (u *Users) totpReset(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	name := req.Name
	login, err := u.namedLogin(name)
	if err != nil {
		return api.Done{}, err
	}
	if !login.TOTP {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm web user list", "user %s has no second factor", name)
	}
	res, err := u.Apply(ctx, records.LoginSet{User: name, Stamp: login.Stamp(), TOTP: new(false)})
	return httpapi.Done(res, err, "the second factor of user "+name+" is deleted, and the user's sessions are closed")
}
