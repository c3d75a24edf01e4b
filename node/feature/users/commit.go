package users

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// pathChange is the route on which a node sends the leader a change that it has verified.
const pathChange = "/v1/cluster/web-login"

// change is a command about a login or a session. Exactly one of its pointers is set.
type change struct {
	Open    *records.SessionOpen   `json:"open,omitempty"`
	LinkUse *records.LinkUse       `json:"link_use,omitempty"`
	Extend  *records.SessionExtend `json:"extend,omitempty"`
	Close   *records.SessionClose  `json:"close,omitempty"`
	Login   *records.LoginSet      `json:"login,omitempty"`
	// Secret accompanies a Login that adds a second factor.
	Secret string `json:"secret,omitempty"`
}

var routeChange = httpapi.NodeRoute[change, api.Done]("POST", pathChange, api.ForMembers)

func (u *Users) changeRequested(ctx context.Context, _ api.Principal, q change) (api.Done, error) {
	if rec, _ := u.Record(httpapi.CallerOf(ctx).ID.Name); !rec.Roles.Storage && !rec.Roles.Host {
		return api.Done{}, api.Errorf(api.CodeDenied, "", "a witness does not serve the web console, so it cannot log in users")
	}
	return httpapi.Done(fsm.Result{}, u.applyChange(ctx, q), "")
}

// applyChange commits c. It runs on the leader.
func (u *Users) applyChange(ctx context.Context, c change) error {
	var cmd fsm.Command
	switch {
	case c.Open != nil:
		cmd = *c.Open
	case c.LinkUse != nil:
		cmd = *c.LinkUse
	case c.Extend != nil:
		cmd = *c.Extend
	case c.Close != nil:
		cmd = *c.Close
	case c.Login != nil && c.Secret != "":
		return u.addSecondFactor(ctx, *c.Login, c.Secret)
	case c.Login != nil:
		cmd = *c.Login
	default:
		return api.Errorf(api.CodeUsage, "", "the request has no command")
	}
	_, err := u.Apply(ctx, cmd)
	return err
}

// tryCommit makes one attempt to commit c, and then waits until the local state includes it.
func (u *Users) tryCommit(ctx context.Context, c change) error {
	ctx, cancel := context.WithTimeout(ctx, u.Config.Times().TTL)
	defer cancel()
	if err := u.ToLeader(ctx, routeChange.With(c), func() error { return u.applyChange(ctx, c) }); err != nil {
		return err
	}
	if err := u.Current(ctx); err != nil {
		return api.Errorf(api.CodeNoQuorum, "", "%v", err)
	}
	return nil
}

// commit is like tryCommit, but waits for an election to finish. If no leader accepts changes from
// this node, the error has the code api.CodeNoQuorum.
func (u *Users) commit(ctx context.Context, c change) error {
	for end := u.Clock.Now().Add(6 * u.Config.Times().Heartbeat); ; {
		err := u.tryCommit(ctx, c)
		if err == nil || !leaderUnavailable(httpapi.Error(err)) {
			return err
		}
		if u.Clock.Now() > end || u.Clock.Sleep(ctx, 100*time.Millisecond) != nil {
			return api.Errorf(api.CodeNoQuorum, "clusteradm status",
				"%s has no quorum or is not an active member, so changes are not possible", u.Self().Node)
		}
	}
}

// commitFor is like commit, for a change that a user can repeat at will.
func (u *Users) commitFor(ctx context.Context, user string, c change) error {
	if err := u.limits.admitAccountChange(user); err != nil {
		return err
	}
	return u.commit(ctx, c)
}

// leaderUnavailable reports whether e means that no leader has decided about a change. A denial
// without a reason is the leader's refusal of an evicted node.
func leaderUnavailable(e *api.Error) bool {
	return e.Code == api.CodeNoQuorum || e.Code == api.CodeUnreachable || e.Code == api.CodeTimeout ||
		e.Code == api.CodeDenied && e.Reason == ""
}

// refresh reports whether the local state could be brought up to date.
func (u *Users) refresh(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, u.Config.Times().TTL)
	defer cancel()
	return u.Current(ctx) == nil
}

// closeEventually closes the sessions of a browser that has logged out without quorum, as soon as
// the cluster accepts changes again. Until then, only this node refuses them, because the caller has
// added the family to u.closing.
func (u *Users) closeEventually(family string) {
	u.Go(func() {
		for u.Clock.Sleep(u.Context, time.Second) == nil {
			if u.tryCommit(u.Context, change{Close: &records.SessionClose{Family: family}}) == nil {
				u.closing.Delete(family)
				return
			}
		}
	})
}
