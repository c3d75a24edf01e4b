package access

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"time"
)

// Console is the state of the web console. It has only hashes of passwords, sessions and links.
type Console struct {
	// Enabled is set by the first link.
	Enabled  bool               `json:"console_enabled,omitempty"`
	Logins   map[string]Login   `json:"console_logins,omitempty"`   // by user name
	Sessions map[string]Session `json:"console_sessions,omitempty"` // by the hash of the secret
	Links    map[string]Link    `json:"console_links,omitempty"`    // by the hash of the secret
}

// Limits of the console's state.
const (
	// MaxSessions is the number of sessions of one user. A further login closes the oldest.
	MaxSessions = 64
	// MaxLinks is the number of unused links.
	MaxLinks = 100
)

// Password verifies a user's password.
type Password struct {
	// Scheme names the function that derives a key from the password and Salt.
	Scheme string `json:"scheme"`
	Salt   string `json:"salt"` // hex
	// Verifier is the SHA-256 of the derived key, in hex.
	Verifier string `json:"verifier"`
}

// Login is what a user needs to log in to the web console.
type Login struct {
	Password Password `json:"password"`
	// TOTP reports that the user has a second factor. Its secret is in the setting sealed.totp.NAME.
	TOTP bool `json:"totp,omitempty"`
	// Step is the time step of the last one-time code that was accepted. No code works twice.
	Step uint64    `json:"step,omitempty"`
	Last time.Time `json:"last"` // time of the last login
	// Logouts counts how often all of the user's sessions were closed. It lets a node close the
	// sessions that it has opened without quorum.
	Logouts uint64 `json:"logouts,omitempty"`
}

// Stamp returns a text that changes with the password, the second factor and Logouts. A command
// carries the stamp against which its sender has verified the user.
func (l Login) Stamp() string { return fmt.Sprintf("%s/%t/%d", l.Password.Salt, l.TOTP, l.Logouts) }

// Session is a browser that has logged in.
type Session struct {
	User    string `json:"user"`
	Address string `json:"address"`
	// Family is the ID of the session that the browser had first. The browser gets a further
	// session on each node to which it moves.
	Family  string    `json:"family"`
	Created time.Time `json:"created"`
	// Verified is when the user last entered the password.
	Verified time.Time `json:"verified"`
	Active   time.Time `json:"active"`
	Expires  time.Time `json:"expires"`
	// Rotation is the number of the last key rotation that was complete when the session began.
	Rotation uint64 `json:"rotation,omitempty"`
}

// Link allows its holder to set a password once.
type Link struct {
	// User is the user's name. If it is empty, the holder chooses a name.
	User string `json:"user,omitempty"`
	// Role is the role of the user that the link creates. It is empty for an existing user.
	Role string `json:"role,omitempty"`
	// By is the user who has created the link. It is empty for root.
	By      string    `json:"by,omitempty"`
	Expires time.Time `json:"expires"`
	// Rotation has the same meaning as in Session.
	Rotation uint64 `json:"rotation,omitempty"`
}

// Console returns a copy of the state of the web console.
func (m *Machine) Console() Console {
	c := m.s.Console
	c.Logins, c.Sessions, c.Links = maps.Clone(c.Logins), maps.Clone(c.Sessions), maps.Clone(c.Links)
	return c
}

// ConsoleEnabled reports whether the nodes serve the web console.
func (m *Machine) ConsoleEnabled() bool { return m.s.Enabled }

// Login returns the login of a user.
func (m *Machine) Login(user string) (Login, bool) {
	l, ok := m.s.Logins[user]
	return l, ok
}

// Session returns the session with an ID. It may have expired.
func (m *Machine) Session(id string) (Session, bool) {
	s, ok := m.s.Sessions[id]
	return s, ok
}

// Link returns the unused link with an ID. It may have expired.
func (m *Machine) Link(id string) (Link, bool) {
	l, ok := m.s.Links[id]
	return l, ok
}

// RollBack deletes all sessions and links for a new Raft log (machines.Cluster.RollBack), because
// the discarded entries may have closed or used them.
func (m *Machine) RollBack() {
	clear(m.s.Sessions)
	clear(m.s.Links)
}

// closeSessions closes all sessions of a user except keep.
func (c *Console) closeSessions(user, keep string) {
	maps.DeleteFunc(c.Sessions, func(id string, s Session) bool { return s.User == user && id != keep })
}

// forgetUser deletes a user's login and sessions, and the links for and by the user.
func (c *Console) forgetUser(user string) {
	delete(c.Logins, user)
	c.closeSessions(user, "")
	maps.DeleteFunc(c.Links, func(_ string, l Link) bool { return l.User == user || l.By == user })
}

// dropExpired deletes the sessions and links that have expired at now.
func (c *Console) dropExpired(now time.Time) {
	maps.DeleteFunc(c.Sessions, func(_ string, s Session) bool { return !now.Before(s.Expires) })
	maps.DeleteFunc(c.Links, func(_ string, l Link) bool { return !now.Before(l.Expires) })
}

// open adds a session, and closes the user's least recently active one if there are too many.
func (c *Console) open(id string, s Session) {
	c.dropExpired(s.Created)
	var oldest string
	count := 0
	for otherID, other := range c.Sessions {
		if other.User != s.User {
			continue
		}
		order := other.Active.Compare(c.Sessions[oldest].Active)
		count++
		if oldest == "" || order < 0 || order == 0 && otherID < oldest {
			oldest = otherID
		}
	}
	if count >= MaxSessions {
		delete(c.Sessions, oldest)
	}
	c.Sessions[id] = s
}

func isHash(text string) bool {
	b, err := hex.DecodeString(text)
	return err == nil && len(b) == sha256.Size
}
