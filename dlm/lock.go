package dlm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/dlm/core"
	"github.com/blockhouse-san/blockhouse/dlm/local"
)

// Lock is a lock on a resource. It is safe for concurrent use, because its operations are
// serialized.
type Lock struct {
	s        *Space
	id       uint64
	resource string
	blocking func(Mode)
	hasRange bool          // the lock covers only a byte range
	turn     chan struct{} // holds one token while no operation is in progress
	opts     options       // used by acquire
	unsaved  string        // unsaved is the result of Unsaved.

	mu struct {
		sync.Mutex
		mode   Mode
		token  uint64
		value  []byte
		valid  bool
		reads  bool   // read the value block with each grant
		writes []byte // value to write to the value block, or nil
		told   []Mode // pending notifications for blocking
		calls  bool   // a goroutine is delivering told
	}
}

// Lock acquires a lock on a resource, whose name must be 1 to 64 bytes long. It waits while
// conflicting locks exist. When ctx is done, the request is canceled. If the grant came first, Lock
// returns no error and the lock is held.
func (s *Space) Lock(ctx context.Context, resource string, mode Mode, opts ...Option) (*Lock, error) {
	l := &Lock{s: s, resource: resource, turn: make(chan struct{}, 1)}
	if err := l.acquire(ctx, mode, opts); err != nil {
		return nil, err
	}
	l.turn <- struct{}{}
	return l, nil
}

// Relock acquires the lock again after Unlock. It works like Space.Lock and uses only the options
// of this call. It reuses the Lock, so a caller that locks repeatedly avoids allocations.
func (l *Lock) Relock(ctx context.Context, mode Mode, opts ...Option) error {
	if err := l.await(ctx); err != nil {
		return fmt.Errorf("lock %s: %w", l.resource, err)
	}
	defer l.end()
	if held := l.Mode(); held != None {
		return fmt.Errorf("lock %s: already held in mode %v; use Convert", l.resource, held)
	}
	return l.acquire(ctx, mode, opts)
}

// acquire requests the lock. The caller must hold the turn token.
func (l *Lock) acquire(ctx context.Context, mode Mode, opts []Option) error {
	l.opts = options{}
	o := &l.opts
	for _, f := range opts {
		f(o)
	}
	switch err := ctx.Err(); {
	case err != nil:
		return fmt.Errorf("lock %s: %w", l.resource, err)
	case l.resource == "" || len(l.resource) > core.MaxName:
		return fmt.Errorf("lock %q: the name has %d bytes, but must have 1 to %d", l.resource, len(l.resource), core.MaxName)
	case !mode.Valid():
		return fmt.Errorf("lock %s: invalid lock mode %v", l.resource, mode)
	}
	if o.job != 0 && l.s.c.jobFile == "" {
		return fmt.Errorf("lock %s: the lock manager of this node does not support jobs", l.resource)
	}
	parted := o.begin != 0 || o.end != 0
	if parted {
		switch {
		case o.end != 0 && o.end <= o.begin:
			return fmt.Errorf("lock %s: byte range [%d, %d) is empty", l.resource, o.begin, o.end)
		case mode != NL && mode != PR && mode != EX || o.flags&core.ValBlk != 0:
			return fmt.Errorf("lock %s: a byte-range lock must use mode NL, PR or EX and cannot have a value block",
				l.resource)
		}
	}

	l.mu.Lock()
	l.blocking, l.hasRange = o.blocking, parted
	l.mu.mode, l.mu.token, l.mu.reads = None, 0, o.flags&core.ValBlk != 0
	l.mu.value, l.mu.valid, l.mu.writes, l.mu.told = nil, false, nil, nil
	l.mu.Unlock()
	c := l.s.c
	c.mu.Lock()
	c.mu.last++
	l.id = c.mu.last
	c.mu.locks[l.id] = l
	c.mu.Unlock()

	r, err := c.call(ctx, local.Frame{Type: local.Lock, Space: l.s.id, Lock: l.id, Name: l.resource, Mode: uint64(mode + 1),
		Flags: uint64(o.flags), Owner: o.owner, Note: o.note, Number: notifies(o.blocking), Begin: o.begin, End: o.end,
		Job: o.job})
	if err != nil {
		l.forget()
		return fmt.Errorf("lock %s: %w", l.resource, err)
	}
	l.granted(&r)
	l.unsaved = r.Text
	return nil
}

// notifies returns 1 if the client wants blocking notifications, and 0 otherwise.
func notifies(f func(Mode)) uint64 {
	if f == nil {
		return 0
	}
	return 1
}

func (l *Lock) forget() {
	l.s.c.mu.Lock()
	delete(l.s.c.mu.locks, l.id)
	l.s.c.mu.Unlock()
}

func (l *Lock) remember(held Mode) {
	l.s.c.mu.Lock()
	l.s.c.mu.locks[l.id] = l
	l.s.c.mu.Unlock()
	l.mu.Lock()
	l.mu.mode = held
	l.mu.Unlock()
}

// granted records the mode, token and value block of a grant.
func (l *Lock) granted(r *local.Frame) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.mode, l.mu.token = core.Mode(r.Mode)-1, r.Token
	if !l.mu.reads {
		return
	}
	l.mu.valid = core.Marks(r.Marks)&core.ValNotValid == 0
	if r.Has {
		l.mu.value = local.Value(r.Value)
	}
}

// await waits until no other operation is in progress on the lock, and then claims the lock for the
// caller's operation.
func (l *Lock) await(ctx context.Context) error {
	select {
	case <-l.turn:
		return nil
	case <-l.s.c.lost:
		return l.s.c.failed()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// begin is like await, but returns ErrUnlocked if the lock is not held.
func (l *Lock) begin(ctx context.Context) error {
	if err := l.await(ctx); err != nil {
		return err
	}
	if l.Mode() == None {
		l.end()
		return ErrUnlocked
	}
	return nil
}

func (l *Lock) end() { l.turn <- struct{}{} }

// Convert changes the lock's mode, and waits while conflicting locks exist. During the conversion,
// only the guarantees that both modes share apply. After an error the lock keeps its previous mode,
// unless it was lost or was demoted because of core.ConvDeadlk. After a demotion, Mode returns NL.
// An OnBlocking option replaces the previous callback.
func (l *Lock) Convert(ctx context.Context, mode Mode, opts ...Option) error {
	var o options
	for _, f := range opts {
		f(&o)
	}
	if o.owner != "" {
		return fmt.Errorf("convert %s: the owner can be set only when the lock is first requested", l.resource)
	}
	if o.begin != 0 || o.end != 0 {
		return fmt.Errorf("convert %s: the byte range can be set only when the lock is first requested", l.resource)
	}
	if err := l.begin(ctx); err != nil {
		return fmt.Errorf("convert %s: %w", l.resource, err)
	}
	defer l.end()

	f := local.Frame{Type: local.Convert, Space: l.s.id, Lock: l.id, Mode: uint64(mode + 1), Note: o.note}
	l.mu.Lock()
	if o.blocking != nil {
		l.blocking = o.blocking
	}
	f.Number = notifies(l.blocking)
	l.mu.reads = l.mu.reads || o.flags&core.ValBlk != 0
	if l.mu.reads {
		o.flags |= core.ValBlk
	}
	written := l.mu.writes
	if written != nil && (l.mu.mode == EX || l.mu.mode == PW && mode != EX) {
		o.flags |= core.ValBlk
		f.Value, f.Has = local.Block(written), true
	} else {
		written = nil
	}
	l.mu.Unlock()
	f.Flags = uint64(o.flags)

	r, err := l.s.c.call(ctx, f)
	if err != nil {
		if core.Marks(r.Marks)&core.Demoted != 0 { // others may now hold the old mode
			l.remember(NL)
		}
		return fmt.Errorf("convert %s: %w", l.resource, err)
	}
	l.granted(&r)
	if written != nil {
		l.mu.Lock()
		l.mu.value, l.mu.valid, l.mu.writes = written, true, nil
		l.mu.Unlock()
	}
	return nil
}

// Unlock releases the lock, even if ctx is done. The context only limits the wait for the reply.
func (l *Lock) Unlock(ctx context.Context) error {
	if err := l.begin(context.Background()); err != nil {
		if errors.Is(err, ErrUnlocked) {
			return nil
		}
		return fmt.Errorf("unlock %s: %w", l.resource, err)
	}
	defer l.end()

	f := local.Frame{Type: local.Unlock, Space: l.s.id, Lock: l.id}
	l.mu.Lock()
	if l.mu.writes != nil {
		f.Value, f.Has = local.Block(l.mu.writes), true
	}
	held := l.mu.mode
	l.mu.mode = None
	l.mu.Unlock()
	l.forget()
	if _, err := l.s.c.call(ctx, f); err != nil {
		if ctx.Err() == nil && !errors.Is(err, ErrLost) { // rejected, so the lock is still held
			l.remember(held)
		}
		return fmt.Errorf("unlock %s: %w", l.resource, err)
	}
	return nil
}

// Write sets the new contents of the resource's value block. The value is written when the lock,
// which must be held in PW or EX, is converted to a weaker mode or unlocked.
func (l *Lock) Write(value []byte) error {
	if len(value) > MaxValue {
		return fmt.Errorf("write the value block of %s: the value has %d bytes, but the maximum is %d",
			l.resource, len(value), MaxValue)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.hasRange {
		return fmt.Errorf("write the value block of %s: a byte-range lock has no value block", l.resource)
	}
	if l.mu.mode < PW {
		return fmt.Errorf("write the value block of %s: the lock is held in mode %v, but writing requires PW or EX",
			l.resource, l.mu.mode)
	}
	l.mu.writes = append([]byte{}, value...)
	return nil
}

// Value returns the resource's value block as of the last grant, for a lock that uses WithValue.
// The value is nil if none has been written. The result valid is false if a holder with write
// access has failed, so the value may be older than the last write.
func (l *Lock) Value() (value []byte, valid bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.mu.value), l.mu.valid
}

// Mode returns the mode in which the lock is held, or None after Unlock.
func (l *Lock) Mode() Mode {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.mode
}

// Resource returns the name of the locked resource.
func (l *Lock) Resource() string { return l.resource }

// Token returns the fencing token of the grant, which is higher than that of every earlier grant on
// the resource.
func (l *Lock) Token() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.token
}

// Lost returns a channel that is closed when the lock is lost. The lock can be granted to others
// after Grace.
func (l *Lock) Lost() <-chan struct{} { return l.s.c.lost }

// blocked queues a call of the OnBlocking callback. The client's reader goroutine calls it.
func (l *Lock) blocked(wanted Mode) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.blocking == nil {
		return
	}
	l.mu.told = append(l.mu.told, wanted)
	if l.mu.calls {
		return
	}
	l.mu.calls = true
	l.s.c.wg.Go(func() {
		for {
			l.mu.Lock()
			if len(l.mu.told) == 0 {
				l.mu.calls = false
				l.mu.Unlock()
				return
			}
			wanted, f := l.mu.told[0], l.blocking
			l.mu.told = l.mu.told[1:]
			l.mu.Unlock()
			f(wanted)
		}
	})
}
