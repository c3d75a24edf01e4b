package users

import (
	"context"
	"net/http"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// The limits of one user at one node. They apply to all sessions of the user together, because a
// user can open further sessions at will. They also apply to administrators.
const (
	maxRunning  = 256 // requests in progress, including streams
	changeRate  = 20  // changes per second
	changeBurst = 1000
	// Logins and changes to the user's own account need no role, and each one writes to the Raft log.
	accountChangeEvery = 5 * time.Second
	accountChangeBurst = 100
	// Only this many denied requests reach the audit log.
	deniedEvery = time.Second
	deniedBurst = 200
	// A guess matches one of three codes among a million, so these allow 0.05 % per day.
	wrongCodeEvery = 10 * time.Minute
	wrongCodeBurst = 10
)

// A read such as the status keeps a processor busy, in the process that also runs Raft and renews
// the leases. These constants limit how many reads of browsers are computed at the same time.
const (
	readsPerUser    = 2
	readsPerNode    = 4
	longestReadWait = 30 * time.Second
)

// limits shares the control process and the Raft log between the users of browsers. The zero value
// is ready.
type limits struct {
	mu    sync.Mutex
	users map[string]*budget // has only authenticated users
	reads chan struct{}      // holds a value for each read that is being computed
}

// budget is what one user may still use.
type budget struct {
	changes, accountChanges, denials *rate.Limiter
	reads                            chan struct{}

	// These fields are guarded by limits.mu.
	running int
	codes   map[string]*rate.Limiter // by the name of the worker's request
	stamp   string                   // of the login to which codes belongs
}

func (l *limits) of(user string) *budget {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.users == nil {
		l.users, l.reads = map[string]*budget{}, make(chan struct{}, readsPerNode)
	}
	b := l.users[user]
	if b == nil {
		b = &budget{changes: rate.NewLimiter(changeRate, changeBurst), reads: make(chan struct{}, readsPerUser),
			accountChanges: rate.NewLimiter(rate.Every(accountChangeEvery), accountChangeBurst),
			denials:        rate.NewLimiter(rate.Every(deniedEvery), deniedBurst), codes: map[string]*rate.Limiter{}}
		l.users[user] = b
	}
	return b
}

func errLimit(format string, args ...any) error {
	return api.Errorf(api.CodeConflict, "repeat the request later", format, args...).WithReason(api.ReasonRateLimit)
}

// admit charges a request to the user's budget. The caller calls release when the request ends.
func (l *limits) admit(user string, change bool) (release func(), err error) {
	b := l.of(user)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case b.running >= maxRunning:
		return nil, errLimit("the browsers of user %s already have %d requests in progress at this node", user, maxRunning)
	case change && !b.changes.Allow():
		return nil, errLimit("the browsers of user %s have exceeded the limit of %d changes per second", user, changeRate)
	}
	b.running++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		b.running--
	}, nil
}

// admitAccountChange returns an error if the user has logged in or changed the account too often.
func (l *limits) admitAccountChange(user string) error {
	if !l.of(user).accountChanges.Allow() {
		return errLimit("user %s has logged in or changed the account too often", user)
	}
	return nil
}

// admitCode counts a one-time code as wrong until the caller calls correct. It returns false if
// there were too many wrong codes. A new stamp starts the count again. Each kind of request has its
// own count, so that the thief of a password cannot block the link that replaces it.
func (l *limits) admitCode(user, stamp, request string) (correct func(), ok bool) {
	b := l.of(user)
	l.mu.Lock()
	defer l.mu.Unlock()
	if b.stamp != stamp {
		b.stamp = stamp
		clear(b.codes)
	}
	if b.codes[request] == nil {
		b.codes[request] = rate.NewLimiter(rate.Every(wrongCodeEvery), wrongCodeBurst)
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(b.codes, request)
	}, b.codes[request].Allow()
}

// queueRead returns a handler that runs h when few enough other reads are being computed. A read
// gives up its turn when its response begins, so a slow browser delays no other.
func (l *limits) queueRead(user string, h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), longestReadWait)
		defer cancel()
		turn := &readTurn{ResponseWriter: w}
		defer turn.release()
		own := l.of(user).reads // also creates l.reads
		for _, slots := range []chan struct{}{own, l.reads} {
			select {
			case slots <- struct{}{}:
				turn.held = append(turn.held, slots)
			case <-ctx.Done():
				httpapi.WriteError(turn, errLimit("the node is busy with other requests of browsers"))
				return
			}
		}
		h.ServeHTTP(turn, r)
	})
}

// readTurn is a ResponseWriter that releases the slots of a read before it writes the body.
type readTurn struct {
	http.ResponseWriter
	held []chan struct{}
}

func (t *readTurn) release() {
	for _, slots := range t.held {
		<-slots
	}
	t.held = nil
}

// Write implements http.ResponseWriter.
func (t *readTurn) Write(b []byte) (int, error) {
	t.release()
	return t.ResponseWriter.Write(b)
}

// Unwrap supports http.ResponseController.
func (t *readTurn) Unwrap() http.ResponseWriter { return t.ResponseWriter }
