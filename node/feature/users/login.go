package users

import (
	"crypto/subtle"
	"encoding/hex"
	"net/http"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/webipc"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// call is a request of the web worker on behalf of a browser.
type call struct {
	*http.Request
	webipc.Credentials
	reply   http.Header
	name    string // of the request, such as webipc.Login
	address string
	token   string   // the browser's cookie
	session *session // nil for the requests that need none
}

// salt returns what the worker needs to derive the key of a password. An unknown name gets a salt
// too, so that a login takes equally long for every name.
func (u *Users) salt(c *call) (any, error) {
	name := c.Name
	if name == "" {
		s, err := u.authenticate(c.Context(), c.token)
		if err != nil {
			return nil, err
		}
		name = s.User
	}
	login, ok := u.loginOf(name)
	salt, err := hex.DecodeString(login.Password.Salt)
	if !ok || err != nil {
		return webipc.Password{Scheme: webipc.Scheme, Salt: make([]byte, webipc.SaltSize)}, nil
	}
	return webipc.Password{Scheme: login.Password.Scheme, Salt: salt}, nil
}

// storedPassword returns the form in which the cluster stores a new password.
func storedPassword(p *webipc.Password) (records.Password, error) {
	if p == nil || p.Scheme != webipc.Scheme || len(p.Salt) != webipc.SaltSize || len(p.Key) != webipc.KeySize {
		return records.Password{}, api.Errorf(api.CodeUsage, "", "the request has no valid new password")
	}
	return records.Password{Scheme: p.Scheme, Salt: hex.EncodeToString(p.Salt), Verifier: hashOf(string(p.Key))}, nil
}

func matches(login records.Login, key []byte) bool {
	return subtle.ConstantTimeCompare([]byte(login.Password.Verifier), []byte(hashOf(string(key)))) == 1
}

func errLoginFailed(next, message string) error {
	return api.Errorf(api.CodeDenied, next, "%s", message).WithReason(api.ReasonLoginFailed)
}

// throttled runs verify for a user's login after the delay that earlier failures require. If the
// user has no login, verify gets the zero value, which matches no password.
func (u *Users) throttled(c *call, user string, verify func(records.Login) error) (records.Login, error) {
	try, ok := u.guesses.begin(u.Clock.Now(), c.address, user)
	if !ok {
		return records.Login{}, api.Errorf(api.CodeConflict, "try again in a minute",
			"there were too many failed logins from this address or for this user").WithReason(api.ReasonRateLimit)
	}
	if try.wait > 0 {
		if err := u.Clock.Sleep(c.Context(), try.wait); err != nil {
			return records.Login{}, err
		}
	}
	login, known := u.loginOf(user)
	err := verify(login)
	failed := err != nil && httpapi.Error(err).Reason == api.ReasonLoginFailed
	try.end(u.Clock.Now(), failed)
	if failed {
		if !known {
			user = "(unknown)" // the name may be a password that was typed into the wrong field
		}
		u.Log.Warn("login to the web console failed", zap.String("user", user), zap.String("address", c.address))
		if u.failureEvents.Allow() { // failures must not displace the node's other events
			u.Event("web.login-failed", "login to the web console failed for user "+user+" from "+c.address,
				map[string]any{"user": user, "address": c.address})
		}
	}
	return login, err
}

// verifyPassword verifies the password of the user who has a session.
func (u *Users) verifyPassword(c *call) (records.Login, error) {
	return u.throttled(c, c.session.User, func(login records.Login) error {
		if !matches(login, c.Key) {
			return errLoginFailed("", "the password is wrong")
		}
		return nil
	})
}

// useToken makes token the browser's cookie, writes the audit entry, and describes the session.
func (u *Users) useToken(c *call, token string) (any, error) {
	s, err := u.authenticate(c.Context(), token)
	if err != nil {
		return nil, err
	}
	if token != c.token {
		c.reply.Set(webipc.HeaderSession, token)
	}
	u.access.Audit(c.Request, s.principal, api.PathWeb+"/"+c.name)
	return u.describe(s), nil
}

func (u *Users) login(c *call) (any, error) {
	var step uint64
	login, err := u.throttled(c, c.Name, func(login records.Login) (err error) {
		if !matches(login, c.Key) {
			return errLoginFailed("if you have forgotten the password, run clusteradm web link --user NAME on a node",
				"the user name or the password is wrong")
		}
		step, err = u.verifyCode(c, c.Name, login)
		return err
	})
	if err != nil {
		return nil, err
	}
	token, open := u.newSession(c.Name, c.address, login.Stamp())
	open.Step = step
	if err := u.commitFor(c.Context(), c.Name, change{Open: &open}); err != nil {
		if httpapi.Error(err).Code != api.CodeNoQuorum {
			return nil, err
		}
		if !u.unrecorded.add(open) {
			return nil, errCodeUsed()
		}
	}
	return u.useToken(c, token)
}

// findLink returns the valid link whose secret is in the request.
func (u *Users) findLink(c *call) (link records.Link, err error) {
	var ok bool
	read := func(v machines.View) { link, ok = v.Access.Link(hashOf(c.Token)) }
	if u.Cluster().Read(read); !ok && u.refreshes.Allow() && u.refresh(c.Context()) { // the link may be very new
		u.Cluster().Read(read)
	}
	if !ok || !u.now().Before(link.Expires) || link.Rotation < u.access.CompletedRotations() {
		return link, api.Errorf(api.CodeDenied, "log in with your password, or run clusteradm web link on a node for a new link",
			"this link was already used or has expired").WithReason(api.ReasonLinkInvalid)
	}
	return link, nil
}

func (u *Users) linkInfo(c *call) (any, error) {
	link, err := u.findLink(c)
	if err != nil {
		return nil, err
	}
	info := webipc.LinkInfo{User: link.User, Role: link.Role}
	if link.Role == "" {
		user, _ := u.user(link.User)
		login, _ := u.loginOf(link.User)
		info.Role, info.TOTP = user.Role, login.TOTP
	}
	return info, nil
}

// enter uses a one-time link.
func (u *Users) enter(c *call) (any, error) {
	link, err := u.findLink(c)
	if err != nil {
		return nil, err
	}
	name := c.Name
	if name == "" {
		name = link.User
	}
	if link.User != "" && name != link.User {
		return nil, api.Errorf(api.CodeUsage, "", "this link is for user %s", link.User)
	}
	if err := records.ValidName(records.KindUser, name); err != nil {
		return nil, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	password, err := storedPassword(c.New)
	if err != nil {
		return nil, err
	}
	var login records.Login
	var step uint64
	if link.Role == "" {
		if login, err = u.throttled(c, name, func(login records.Login) (err error) {
			step, err = u.verifyCode(c, name, login)
			return err
		}); err != nil {
			return nil, err
		}
	}
	token, open := u.newSession(name, c.address, login.Stamp())
	open.Step = step
	use := records.LinkUse{Link: hashOf(c.Token), Password: password, Open: open}
	if err := u.commit(c.Context(), change{LinkUse: &use}); err != nil {
		return nil, err
	}
	return u.useToken(c, token)
}

// continueSession accepts the read token of a session that began on another node. A browser that
// already has a session at this node keeps it, so that no link can switch it to another user.
func (u *Users) continueSession(c *call) (any, error) {
	if s, err := u.authenticate(c.Context(), c.token); err == nil {
		return u.describe(s), nil
	}
	token := readTokenOf(c.Token)
	s, err := u.authenticate(c.Context(), token)
	if err != nil {
		return nil, err
	}
	c.reply.Set(webipc.HeaderSession, token)
	return u.describe(s), nil
}

func (u *Users) logout(c *call) (any, error) {
	s := c.session
	if s.lock == api.WebLockNoQuorum {
		u.unrecorded.remove(s.id)
	}
	// A login that got no response from the leader may have been recorded nevertheless.
	var recorded bool
	u.Cluster().Read(func(v machines.View) { _, recorded = v.Access.Session(s.id) })
	if recorded {
		if _, repeated := u.closing.LoadOrStore(s.Family, true); repeated {
			return nil, errNoSession()
		}
		// The worker has deleted the cookie, so the browser cannot repeat a logout that has failed.
		if u.commit(c.Context(), change{Close: &records.SessionClose{Family: s.Family}}) == nil {
			u.closing.Delete(s.Family)
		} else {
			u.closeEventually(s.Family)
		}
	}
	u.access.Audit(c.Request, s.principal, api.PathWeb+"/"+c.name)
	return api.Done{APIVersion: api.Version, Message: "you are logged out"}, nil
}

// unlock verifies the password of a session's user. A browser that does not have the full token of
// a recorded session gets a new session.
func (u *Users) unlock(c *call) (any, error) {
	s := c.session
	login, err := u.verifyPassword(c)
	if err != nil {
		return nil, err
	}
	if s.lock != api.WebLockMoved && s.lock != api.WebLockNoQuorum {
		now := u.now()
		if err := u.commitFor(c.Context(), s.User, change{Extend: &records.SessionExtend{ID: s.id, Verified: now,
			Active: now}}); err != nil {
			return nil, err
		}
		return u.useToken(c, c.token)
	}
	token, open := u.newSession(s.User, c.address, login.Stamp())
	// A node without quorum could neither check that a one-time code was unused, nor record it.
	local, _ := u.unrecorded.get(s.id)
	open.Session.Family, open.Step = s.Family, local.Step
	if err := u.commitFor(c.Context(), s.User, change{Open: &open}); err != nil {
		if local.Step != 0 && httpapi.Error(err).Reason == api.ReasonLoginFailed {
			u.unrecorded.remove(s.id)
			return nil, errNoSession() // the login page asks for a new code
		}
		return nil, err
	}
	u.unrecorded.remove(s.id)
	return u.useToken(c, token)
}

func (u *Users) touch(c *call) (any, error) {
	u.keepAlive(c.Context(), c.session, true)
	return u.describe(c.session), nil
}

func (u *Users) setPassword(c *call) (any, error) {
	password, err := storedPassword(c.New)
	if err != nil {
		return nil, err
	}
	if c.session.lock != "" {
		return nil, errLocked(c.session.lock)
	}
	login, err := u.verifyPassword(c)
	if err != nil {
		return nil, err
	}
	set := records.LoginSet{User: c.session.User, Stamp: login.Stamp(), Password: &password, Keep: c.session.id}
	if err := u.commitFor(c.Context(), set.User, change{Login: &set}); err != nil {
		return nil, err
	}
	return u.useToken(c, c.token)
}
