package lockrun

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/files/jobfile"
)

// acquireResult is the outcome of requesting a lock: a grant, or the way in which lock run ends.
type acquireResult struct {
	grant *grant
	end   *End
}

// acquire requests the lock, and retries until it is granted or the attempt has finally failed.
func (k *keeper) acquire(ctx context.Context) acquireResult {
	a := acquisition{keeper: k}
	for {
		g := new(grant)
		err := a.try(ctx, g)
		if err == nil {
			return acquireResult{grant: g}
		}
		g.release()
		if ctx.Err() != nil || !a.shouldRetry(err) {
			return acquireResult{end: refused(k.lock, err)}
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// acquisition is the state of a wait for a lock, which may span several lock manager restarts.
type acquisition struct {
	*keeper
	lastResponse time.Time // time of the last response from a lock manager
	until        time.Time // deadline of the wait for the lock; zero until the wait begins
}

// shouldRetry reports whether to retry after an error. A lock manager that was running recently is
// expected to be back soon.
func (a *acquisition) shouldRetry(err error) bool {
	lost := errors.Is(err, dlm.ErrLost) || errors.Is(err, jobfile.ErrRevoked)
	if lost && a.lastResponse.IsZero() {
		a.lastResponse = time.Now()
	}
	return (lost || errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)) &&
		time.Since(a.lastResponse) < a.lock.ResponseTimeout
}

// errHeld means that others held the lock for longer than the user is willing to wait.
var errHeld = errors.New("another process holds the lock")

// try makes one attempt to get the lock, and fills in g as far as it gets.
func (a *acquisition) try(ctx context.Context, g *grant) (err error) {
	limit := a.lock.ResponseTimeout
	if a.lock.Wait > 0 {
		limit = min(limit, a.lock.Wait)
	}
	answer, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if g.client, err = a.open(answer); err != nil {
		return err
	}
	a.lastResponse = time.Now()

	wait, opts := answer, append(g.register(), dlm.Note(note(a.command)))
	if a.lock.Wait == 0 {
		opts = append(opts, dlm.NoQueue())
	} else {
		var stop context.CancelFunc
		wait, stop = a.waitContext(ctx)
		defer stop()
	}
	s, err := a.space(wait, g.client)
	if err == nil {
		g.lock, err = a.queue(wait, s, opts)
	}
	a.lastResponse = time.Now()
	if errors.Is(err, dlm.ErrWouldWait) || errors.Is(err, context.DeadlineExceeded) && a.lock.Wait != 0 {
		return errHeld
	}
	if err != nil {
		return err
	}
	return g.begin()
}

// open connects to the lock manager. If it has to wait for quorum, it notifies the user.
func (a *acquisition) open(ctx context.Context) (*dlm.Client, error) {
	c, err := dlm.TryOpen(ctx, a.lock.Socket)
	if a.lock.Wait == 0 || !errors.Is(err, dlm.ErrNoLease) {
		return c, err
	}
	a.send(Event{NoQuorum: true})
	if c, err = dlm.Open(ctx, a.lock.Socket); errors.Is(err, context.DeadlineExceeded) {
		err = dlm.ErrNoLease
	}
	return c, err
}

const (
	spaceNoticeDelay = 2 * time.Second // most lockspaces open sooner
	spaceTimeout     = 5 * time.Second // limit if Wait is 0; covers an election, but not operator action
)

// errNoSpace means that the lockspace did not open in time.
var errNoSpace = errors.New("the lockspace is not open")

// space opens the lockspace, which blocks while any fence is open. If that takes long, it notifies
// the user.
func (a *acquisition) space(ctx context.Context, c *dlm.Client) (*dlm.Space, error) {
	if a.lock.Wait == 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, spaceTimeout)
		defer cancel()
	} else {
		told := make(chan struct{})
		t := time.AfterFunc(spaceNoticeDelay, func() {
			defer close(told)
			a.send(Event{NoSpace: true})
		})
		defer func() {
			if !t.Stop() {
				<-told
			}
		}()
	}
	s, err := c.Space(ctx, a.lock.Space)
	if errors.Is(err, context.DeadlineExceeded) {
		err = errNoSpace
	}
	return s, err
}

// waitContext returns a context that expires when the user's time limit for waiting has passed.
func (a *acquisition) waitContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if a.lock.Wait == Forever {
		return context.WithCancel(ctx)
	}
	if a.until.IsZero() {
		a.until = time.Now().Add(a.lock.Wait)
	}
	return context.WithDeadline(ctx, a.until)
}

// queue requests the lock, and reports the conflicting holders to the user.
func (a *acquisition) queue(ctx context.Context, s *dlm.Space, opts []dlm.Option) (*dlm.Lock, error) {
	watch, stop := context.WithCancel(ctx)
	told := make(chan []dlm.Holder)
	go func() { told <- a.watch(watch, s) }()
	l, err := s.Lock(ctx, a.lock.Name, a.lock.Mode, opts...)
	stop()
	if last := <-told; last == nil && err != nil && !errors.Is(err, dlm.ErrLost) {
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalPollTimeout)
		defer cancel()
		a.reportHolders(last, s, nil)
	}
	return l, err
}

const (
	firstPollDelay   = 100 * time.Millisecond // most locks are granted sooner
	pollInterval     = 5 * time.Second
	finalPollTimeout = 2 * time.Second // timeout of the final query, which delays nothing else
)

// watch reports the conflicting holders, and reports them again when they change. It returns the
// holders that it reported last.
func (k *keeper) watch(ctx context.Context, s *dlm.Space) (last []dlm.Holder) {
	for t, turn := time.NewTimer(firstPollDelay), 0; ; turn++ {
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return last
		}
		last = k.reportHolders(ctx, s, last)
		if turn == 1 && last == nil && ctx.Err() == nil {
			k.send(Event{Stuck: true})
		}
		t.Reset(pollInterval)
	}
}

// reportHolders reports the conflicting holders unless they are the same as last.
func (k *keeper) reportHolders(ctx context.Context, s *dlm.Space, last []dlm.Holder) []dlm.Holder {
	all, err := s.Holders(ctx, k.lock.Name)
	if err != nil {
		return last // a node is not responding at the moment
	}
	now := blockers(all, dlm.Holder{PID: os.Getpid(), Note: note(k.command), Wants: k.lock.Mode})
	same := func(a, b dlm.Holder) bool { return a.Node == b.Node && a.Client == b.Client && a.Token == b.Token }
	if len(now) > 0 && !slices.EqualFunc(now, last, same) {
		k.send(Event{Waits: now})
		return now
	}
	return last
}

// blockers returns the holders in a listing for which the request own waits or, if there are none,
// the conflicting waiters. It returns nothing if the listing shows that own has been granted, which
// happens while the grant is on its way to the keeper.
func blockers(all []dlm.Holder, own dlm.Holder) []dlm.Holder {
	// The keeper does not know its node's name. If a job on another node has the same PID and
	// command, the entry that waits is taken for the keeper's.
	like := func(h dlm.Holder) bool { return h.PID == own.PID && h.Note == own.Note }
	waiting := func(h dlm.Holder) bool { return like(h) && h.Held == dlm.None }
	if slices.ContainsFunc(all, like) && !slices.ContainsFunc(all, waiting) {
		return nil
	}
	holders := slices.DeleteFunc(slices.Clone(all), func(h dlm.Holder) bool { return h.Held.Compatible(own.Wants) })
	if len(holders) > 0 {
		return holders
	}
	return slices.DeleteFunc(slices.Clone(all), func(h dlm.Holder) bool { return waiting(h) || h.Wants.Compatible(own.Wants) })
}
