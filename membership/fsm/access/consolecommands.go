package access

import (
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// The values of fsm.Error.Reason that the console's commands use. api.Reason explains them.
const (
	reasonLoginFailed = "login_failed"
	reasonLinkInvalid = "link_invalid"
)

// LinkAdd records a one-time link and enables the web console. The link replaces an earlier one that
// names the same user. Value: nil.
type LinkAdd struct {
	ID   string    `json:"id"`
	Link Link      `json:"link"`
	Now  time.Time `json:"now"`
}

// SessionOpen opens a session for a user whose password the sender has verified. Repeating it
// changes nothing. Value: nil.
type SessionOpen struct {
	ID      string  `json:"id"`
	Session Session `json:"session"`
	// Stamp is the Login.Stamp against which the sender has verified the user.
	Stamp string `json:"stamp,omitempty"`
	// Step is the time step of the one-time code that the user has given, or 0.
	Step uint64 `json:"step,omitempty"`
}

// LinkUse consumes a link: it sets the user's password, closes the user's sessions and opens a new
// one. Repeating it changes nothing. Value: nil.
type LinkUse struct {
	Link     string      `json:"link"`
	Password Password    `json:"password"`
	Open     SessionOpen `json:"open"`
}

// SessionExtend advances the times of a session. It never moves a time back. Value: nil.
type SessionExtend struct {
	ID       string    `json:"id"`
	Verified time.Time `json:"verified,omitzero"`
	Active   time.Time `json:"active,omitzero"`
	Expires  time.Time `json:"expires,omitzero"`
}

// SessionClose closes the sessions of a family or of a user. Value: int, their number.
type SessionClose struct {
	Family string `json:"family,omitempty"`
	User   string `json:"user,omitempty"`
}

// LoginSet changes or deletes a user's login, and closes the user's sessions. Value: nil.
type LoginSet struct {
	User string `json:"user"`
	// Stamp is the Login.Stamp that the sender has seen.
	Stamp    string    `json:"stamp"`
	Password *Password `json:"password,omitempty"`
	TOTP     *bool     `json:"totp,omitempty"`
	// Step is the time step of the code that has confirmed a new second factor.
	Step   uint64 `json:"step,omitempty"`
	Delete bool   `json:"delete,omitempty"`
	// Keep is the ID of a session that stays open.
	Keep string `json:"keep,omitempty"`
}

// ConsoleDisable stops the web console, and deletes all sessions and links. Value: nil.
type ConsoleDisable struct{}

// FSMKind implements fsm.Command.
func (LinkAdd) FSMKind() (fsm.ID, uint16, uint32)        { return fsm.Access, kindLinkAdd, 1 }
func (LinkUse) FSMKind() (fsm.ID, uint16, uint32)        { return fsm.Access, kindLinkUse, 1 }
func (SessionOpen) FSMKind() (fsm.ID, uint16, uint32)    { return fsm.Access, kindSessionOpen, 1 }
func (SessionExtend) FSMKind() (fsm.ID, uint16, uint32)  { return fsm.Access, kindSessionExtend, 1 }
func (SessionClose) FSMKind() (fsm.ID, uint16, uint32)   { return fsm.Access, kindSessionClose, 1 }
func (LoginSet) FSMKind() (fsm.ID, uint16, uint32)       { return fsm.Access, kindLoginSet, 1 }
func (ConsoleDisable) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Access, kindConsoleDisable, 1 }

// Validate implements fsm.Validator.
func (c *LinkAdd) Validate() error {
	l := c.Link
	if !isHash(c.ID) || !l.Expires.After(c.Now) || l.User == "" && l.Role == "" {
		return errors.New("add link: the ID, the expiry or the user is missing")
	}
	if l.Role != "" {
		if err := validRole(l.Role); err != nil {
			return err
		}
	}
	if l.User == "" {
		return nil
	}
	return ValidName(KindUser, l.User)
}

// Validate implements fsm.Validator.
func (c *SessionOpen) Validate() error {
	if !isHash(c.ID) || !isHash(c.Session.Family) || !c.Session.Expires.After(c.Session.Created) {
		return errors.New("open session: the ID or the expiry is missing")
	}
	return ValidName(KindUser, c.Session.User)
}

// Validate implements fsm.Validator.
func (c *LinkUse) Validate() error {
	if err := c.Password.validate(); err != nil {
		return err
	}
	return c.Open.Validate()
}

// Validate implements fsm.Validator.
func (c *LoginSet) Validate() error {
	if c.Password == nil {
		return nil
	}
	return c.Password.validate()
}

func (p *Password) validate() error {
	if p.Scheme == "" || p.Salt == "" || !isHash(p.Verifier) {
		return errors.New("set password: the scheme, the salt or the verifier is missing")
	}
	return nil
}

func userExists(op, name string) error {
	return &fsm.Error{Kind: fsm.KindExists, Op: op, Why: fmt.Sprintf("user %q already exists", name),
		Next: "run " + advice.Run("web link --user %s", name) + " to set that user's password"}
}

func (c *LinkAdd) apply(m *Machine) (any, error) {
	const op = "create link"
	_, exists := m.s.Users[c.Link.User]
	switch {
	case exists && c.Link.Role != "":
		return nil, userExists(op, c.Link.User)
	case !exists && c.Link.Role == "":
		return nil, notFound(op, KindUser, c.Link.User)
	}
	replaced := func(id string, l Link) bool { return id == c.ID || l.User != "" && l.User == c.Link.User }
	unused := 0
	for id, l := range m.s.Links {
		if !replaced(id, l) && c.Now.Before(l.Expires) {
			unused++
		}
	}
	if unused >= MaxLinks {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Why: fmt.Sprintf("there are already %d unused links", MaxLinks),
			Next: "wait until a link is used or expires"}
	}
	m.s.dropExpired(c.Now)
	maps.DeleteFunc(m.s.Links, replaced)
	m.s.Enabled, m.s.Links[c.ID] = true, c.Link
	return nil, nil
}

// verifiedLogin returns the login as it is after this command, or an error if the sender's
// verification no longer holds.
func (c *SessionOpen) verifiedLogin(m *Machine) (Login, error) {
	l, ok := m.s.Logins[c.Session.User]
	refusal := &fsm.Error{Kind: fsm.KindDenied, Reason: reasonLoginFailed, Op: "log in"}
	switch {
	case !m.s.Enabled:
		refusal.Why = "the web console is disabled"
	case !ok || l.Stamp() != c.Stamp:
		refusal.Why = "the user's login was changed in the meantime"
	case c.Step != 0 && c.Step <= l.Step:
		refusal.Why, refusal.Next = "the one-time code was already used", "wait for the next code"
	default:
		l.Step, l.Last = max(l.Step, c.Step), c.Session.Created
		return l, nil
	}
	return l, refusal
}

func (c *SessionOpen) apply(m *Machine) (any, error) {
	if _, repeated := m.s.Sessions[c.ID]; repeated {
		return nil, nil
	}
	l, err := c.verifiedLogin(m)
	if err != nil {
		return nil, err
	}
	m.s.Logins[c.Session.User] = l
	m.s.open(c.ID, c.Session)
	return nil, nil
}

func (c *LinkUse) apply(m *Machine) (any, error) {
	const op = "use link"
	if _, repeated := m.s.Sessions[c.Open.ID]; repeated {
		return nil, nil
	}
	s := c.Open.Session
	link, ok := m.s.Links[c.Link]
	if !ok || !s.Created.Before(link.Expires) || link.User != "" && link.User != s.User {
		return nil, &fsm.Error{Kind: fsm.KindDenied, Reason: reasonLinkInvalid, Op: op,
			Why: "the link was already used or has expired", Next: "run clusteradm web link"}
	}
	if _, exists := m.s.Users[s.User]; exists && link.Role != "" {
		return nil, userExists(op, s.User)
	}
	l := m.s.Logins[s.User]
	if l.TOTP { // a link replaces the password, but not the second factor
		var err error
		if l, err = c.Open.verifiedLogin(m); err != nil {
			return nil, err
		}
	}

	if link.Role != "" {
		m.s.Users[s.User] = User{Name: s.User, Role: link.Role}
	}
	l.Password, l.Last = c.Password, s.Created
	m.s.Logins[s.User] = l
	maps.DeleteFunc(m.s.Links, func(id string, other Link) bool { return id == c.Link || other.User == s.User })
	m.s.closeSessions(s.User, "")
	m.s.open(c.Open.ID, s)
	return nil, nil
}

func (c *SessionExtend) apply(m *Machine) (any, error) {
	s, ok := m.s.Sessions[c.ID]
	if !ok {
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "extend session", Why: "the session is closed"}
	}
	later := func(a, b time.Time) time.Time {
		if b.After(a) {
			return b
		}
		return a
	}
	s.Verified, s.Active, s.Expires = later(s.Verified, c.Verified), later(s.Active, c.Active), later(s.Expires, c.Expires)
	m.s.Sessions[c.ID] = s
	return nil, nil
}

func (c *SessionClose) apply(m *Machine) (any, error) {
	if l, ok := m.s.Logins[c.User]; ok {
		l.Logouts++
		m.s.Logins[c.User] = l
	}
	before := len(m.s.Sessions)
	maps.DeleteFunc(m.s.Sessions, func(_ string, s Session) bool { return s.Family == c.Family || s.User == c.User })
	return before - len(m.s.Sessions), nil
}

func (c *LoginSet) apply(m *Machine) (any, error) {
	l, ok := m.s.Logins[c.User]
	if !ok || l.Stamp() != c.Stamp {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: "change the login of user", Object: c.User,
			Why: "the password or the second factor was changed at the same time", Next: "repeat the request"}
	}
	if c.Delete {
		m.s.forgetUser(c.User)
		return nil, nil
	}
	if c.Password != nil {
		l.Password = *c.Password
	}
	if c.TOTP != nil {
		l.TOTP, l.Step = *c.TOTP, c.Step
	}
	m.s.Logins[c.User] = l
	m.s.closeSessions(c.User, c.Keep)
	return nil, nil
}

func (*ConsoleDisable) apply(m *Machine) (any, error) {
	m.s.Enabled = false
	clear(m.s.Sessions)
	clear(m.s.Links)
	return nil, nil
}
