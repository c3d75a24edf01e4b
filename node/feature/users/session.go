package users

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// A session has two secrets. The full token is only ever in the cookie of the node at which the user
// has entered the password. The read token is its hash. Pages see the read token, and take it to
// another node, where it grants read access. The session's ID is the hash of the read token, so the
// cluster state reveals neither secret.

// readPrefix starts every read token.
const readPrefix = "r-"

// maxSessionAge limits how long an open page can keep its session from expiring.
const maxSessionAge = 30 * 24 * time.Hour

// newSecret returns 256 random bits as text.
func newSecret() string {
	var b [32]byte
	_, _ = rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

func hashOf(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

// readTokenOf returns the read token that belongs to a token of either kind.
func readTokenOf(token string) string {
	if strings.HasPrefix(token, readPrefix) {
		return token
	}
	return readPrefix + hashOf(token)
}

func sessionID(token string) string { return hashOf(readTokenOf(token)) }

// session is a valid session at the time of one request.
type session struct {
	records.Session
	id        string
	readToken string
	principal api.Principal
	// certificate is how the rest of the control process identifies the session.
	certificate httpapi.Certificate
	lock        api.WebLock
}

type sessionKey struct{}

// sessionOf returns the session of a browser's request, or nil for any other request.
func sessionOf(ctx context.Context) *session {
	s, _ := ctx.Value(sessionKey{}).(*session)
	return s
}

func errNoSession() error {
	return api.Errorf(api.CodeDenied, "log in", "you are not logged in, or the session has expired or was closed").
		WithReason(api.ReasonNoSession)
}

// authenticate returns the session that token belongs to.
func (u *Users) authenticate(ctx context.Context, token string) (*session, error) {
	if token == "" {
		return nil, errNoSession()
	}
	s := &session{id: sessionID(token), readToken: readTokenOf(token)}
	s.certificate = httpapi.Certificate{Role: httpapi.RoleSession, Key: s.id}
	local, unrecorded := u.unrecorded.get(s.id)
	if unrecorded {
		s.Session = local.Session
		s.certificate.Name, s.certificate.Stamp, s.certificate.NotAfter = s.User, local.Stamp, s.Expires
	}
	var err error
	// Without quorum, too, an unknown session leads to the login page, which then still works.
	if s.principal, err = u.access.Authenticate(ctx, s.certificate); err != nil {
		return nil, errNoSession()
	}
	s.certificate.Name = s.principal.Name
	found := unrecorded
	if !unrecorded {
		u.Cluster().Read(func(v machines.View) { s.Session, found = v.Access.Session(s.id) })
	}
	_, loggedOut := u.closing.Load(s.Family)
	switch {
	case !found || loggedOut, unrecorded && s.Rotation < u.access.CompletedRotations():
		return nil, errNoSession()
	case unrecorded:
		s.lock = api.WebLockNoQuorum
	case token == s.readToken:
		s.lock = api.WebLockMoved
	case !u.now().Before(u.locksAt(s.Session)):
		s.lock = api.WebLockIdle
	}
	return s, nil
}

// locksAt returns the time at which a session becomes locked.
func (u *Users) locksAt(s records.Session) time.Time {
	return earlier(s.Active.Add(u.Config.Web.Idle.D()), s.Verified.Add(u.Config.Web.Session.D()))
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// newSession returns the token of a new session, and the command that opens it.
func (u *Users) newSession(user, address, stamp string) (string, records.SessionOpen) {
	token, now := newSecret(), u.now()
	id := sessionID(token)
	return token, records.SessionOpen{ID: id, Stamp: stamp, Session: records.Session{User: user, Address: address,
		Family: id, Created: now, Verified: now, Active: now, Expires: now.Add(u.Config.Web.Session.D()),
		Rotation: u.access.CompletedRotations()}}
}

// keepAlive postpones the expiry of a session and, if the user is active, its lock. It writes to
// the Raft log only when a part of the respective period has passed. A failure does not affect the
// request, and a later request tries again.
func (u *Users) keepAlive(ctx context.Context, s *session, active bool) {
	if s.lock == api.WebLockNoQuorum {
		return
	}
	now, life := u.now(), u.Config.Web.Session.D()
	extend := records.SessionExtend{ID: s.id, Expires: earlier(now.Add(life), s.Created.Add(maxSessionAge))}
	if active && s.lock == "" && now.Sub(s.Active) > min(u.Config.Web.Idle.D()/4, 30*time.Second) {
		extend.Active = now
	} else if extend.Expires.Sub(s.Expires) < life/12 {
		return
	}
	if _, running := u.extending.LoadOrStore(s.id, true); running { // concurrent requests share one entry
		return
	}
	defer u.extending.Delete(s.id)
	if err := u.tryCommit(ctx, change{Extend: &extend}); err != nil {
		u.Log.Debug("cannot extend a session of the web console", zap.Error(err))
		return
	}
	s.Expires = extend.Expires
	if !extend.Active.IsZero() {
		s.Active = now
	}
}

func (u *Users) currentSession(ctx context.Context, _ api.Principal, _ api.None) (api.WebSession, error) {
	s := sessionOf(ctx)
	if s == nil {
		return api.WebSession{}, api.Errorf(api.CodeUsage, "clusteradm web user sessions", "only a browser has a session")
	}
	u.keepAlive(ctx, s, false)
	return u.describe(s), nil
}

// publicID returns the ID under which users and the audit log know a session.
func publicID(user, id string) string { return records.CredentialID(records.KindUser, user, id) }

func (u *Users) describe(s *session) api.WebSession {
	login, _ := u.loginOf(s.User)
	out := api.WebSession{APIVersion: api.Version, ID: publicID(s.User, s.id), User: s.User, Role: s.principal.Role,
		TOTP: login.TOTP, Locked: s.lock, Expires: s.Expires, Now: u.now(),
		Cluster: u.Identity.Get().Cluster, Node: u.Self().Node, Others: []api.WebPeer{}}
	if s.lock == "" {
		out.LocksAt = u.locksAt(s.Session)
	}
	for _, c := range u.consoles(u.reports()) {
		if c.Node != out.Node && c.Error == "" {
			out.Others = append(out.Others, api.WebPeer{Node: c.Node, URL: c.URL, Online: c.Online,
				Continue: c.URL + "/continue#" + s.readToken + ":"})
		}
	}
	return out
}

// unrecordedSessions holds the sessions that this node has opened without quorum. They can only
// read, and they are lost when the control process exits.
type unrecordedSessions struct {
	mu   sync.Mutex
	byID map[string]records.SessionOpen
	// steps has the time step of the last one-time code that was accepted, by user.
	steps map[string]uint64
}

func (l *unrecordedSessions) get(id string) (records.SessionOpen, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s, ok := l.byID[id]
	return s, ok
}

// add adds a session. It returns false if the session's one-time code was already used.
func (l *unrecordedSessions) add(open records.SessionOpen) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	user := open.Session.User
	if l.byID == nil {
		l.byID, l.steps = map[string]records.SessionOpen{}, map[string]uint64{}
	}
	if open.Step != 0 && open.Step <= l.steps[user] {
		return false
	}
	l.steps[user] = max(l.steps[user], open.Step)
	oldest, count := open, 0
	for _, other := range l.byID {
		if other.Session.User == user {
			count++
			if other.Session.Created.Before(oldest.Session.Created) {
				oldest = other
			}
		}
	}
	if count >= records.MaxSessions {
		delete(l.byID, oldest.ID)
	}
	l.byID[open.ID] = open
	return true
}

// lastStep returns the time step of the last one-time code that a user has given without quorum.
func (l *unrecordedSessions) lastStep(user string) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.steps[user]
}

func (l *unrecordedSessions) remove(id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.byID, id)
}

func (l *unrecordedSessions) clear() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.byID)
}
