// Package multipath gives one block.Device over several iSCSI paths to the same
// logical unit, in user space. Where the kernel's dm-multipath is present it does that
// work, and this package is not needed.
//
// A path is a portal, a target and a LUN. What is found there must carry the same
// designator in VPD page 83h as the other paths. Paths are grouped by the access state
// that REPORT TARGET PORT GROUPS gives their port; commands go to the best group that
// has a usable path, and inside it to the path that the selector names.
//
// A command that a path did not do is repeated on another one. The caller sees an error
// when the logical unit itself says one (medium, illegal request, reservation), or when
// there was no way to it for Options.NoPathTimeout.
//
// # Writes in doubt
//
// When a path is lost, a write on it may have been done, or may be done yet: it may
// wait in a buffer of the network or of the target. Sent again on another path at once,
// it could be followed there by a younger write to the same blocks, and then be
// overtaken by its own older copy. So before the same bytes are sent again it has to be
// certain that the old path does no more:
//
//   - the path logged in again under its ISID, at its portal or at another one of the
//     same portal group: session reinstatement ends the old session's commands
//     (RFC 7143 section 6.3.5);
//   - another port serves the logical unit and says that the lost port does not: the
//     volume's epoch has shut the former one out. Blockhouse's targets alone;
//   - Options.Silence has passed: Blockhouse's targets reset connections that say
//     nothing and do not run what came on them.
//
// Until then, and until the write is answered, no other write to its blocks starts.
//
// # Writes that the target has lost
//
// A target that lost power reports 29/00. If it had acknowledged writes that no flush has
// covered, the next flush fails, and so does every later one.
//
//	multipath.go  Options, Device
//	call.go       one call over as many paths as it takes
//	path.go       a path: login, checks, loss, fence
//	choose.go     groups, selectors, failback
//	unflushed.go  writes that a power loss of the target may take
//	ranges.go     order of writes
//	url.go        iscsi:// URLs with several portals
//
// Goroutines: one for each path. Close returns when all are gone. Lock order: ranges.mu
// and Device.mu are leaves; neither is held while a session is called.
//
// Storage row: it imports initiator, block, scsi, iscsi and nothing of the cluster.
package multipath

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// Target is where one path leads.
type Target struct {
	Portal string // ADDRESS[:PORT]
	IQN    string
	LUN    scsi.LUN
}

// Options of Open. The zero value of a field means its default.
type Options struct {
	Paths []Target

	// Session is how paths log in. Its Path is that of the first path; the others count
	// on from it, so that each has an ISID of its own that never changes. NopInterval
	// and NopTimeout are 1 s here, LoginTimeout is 5 s.
	Session initiator.Config

	Selector Selector
	Failback Failback

	// CheckInterval is the time between two checks of a path in order; 1 s. While a
	// command waits for a path, or for its answer, all paths are checked 50 times a
	// second.
	CheckInterval time.Duration
	// NoPathTimeout is how long a command waits for a path before its caller gets
	// block.ErrUnreachable; 120 s. Negative = for ever.
	NoPathTimeout time.Duration
	// Silence is how long after the loss of a path its target surely does not do what
	// came on it. 0 = 3 s with Blockhouse's targets, which reset a connection after 2 s of
	// silence, and never with others.
	Silence time.Duration

	Logger *zap.Logger

	careless bool          // tests: lost sessions are not ended
	drain    time.Duration // drainMost
}

const (
	hurry  = 20 * time.Millisecond  // between checks while a command waits
	slow   = 250 * time.Millisecond // an answer that takes longer makes paths be checked
	vendor = "BLKHOUSE"             // of Blockhouse's logical units
)

func (o *Options) defaults() error {
	if len(o.Paths) == 0 {
		return errors.New("multipath: no path")
	}
	def := func(d *time.Duration, v time.Duration) {
		if *d == 0 {
			*d = v
		}
	}
	def(&o.CheckInterval, time.Second)
	def(&o.NoPathTimeout, 120*time.Second)
	def(&o.drain, drainMost)
	def(&o.Session.NopInterval, time.Second)
	def(&o.Session.NopTimeout, time.Second)
	def(&o.Session.LoginTimeout, 5*time.Second)
	def(&o.Session.LogoutTimeout, 2*time.Second)
	def(&o.Session.AbortTimeout, 5*time.Second)
	if o.Logger == nil {
		o.Logger = zap.NewNop()
	}
	if o.Session.Logger == nil {
		o.Session.Logger = o.Logger
	}
	for _, p := range o.Paths {
		if err := p.check(); err != nil {
			return err
		}
	}
	return nil
}

func (t Target) check() error {
	if _, err := iscsi.ParsePortal(t.Portal); err != nil {
		return fmt.Errorf("multipath: %w", err)
	}
	if err := iscsi.CheckName(t.IQN); err != nil {
		return fmt.Errorf("multipath: %w", err)
	}
	return nil
}

// Device is a logical unit over several paths.
type Device struct {
	o    Options
	ctx  context.Context // ends with Close, after the last call
	stop context.CancelFunc
	wg   sync.WaitGroup

	ranges   ranges
	info     atomic.Pointer[block.Info]
	flushErr atomic.Pointer[error] // sticky, see block.Device
	dirty    atomic.Bool           // something was written since the last flush
	waiting  atomic.Int32          // calls that wait for a path, or long for an answer
	closing  chan struct{}

	mu struct {
		sync.Mutex
		paths   []*path       // only appended to
		id      string        // designator of the logical unit
		changed chan struct{} // closed and replaced when a path changes
		closed  bool
		calls   int
		idle    chan struct{}
		chooser
		// deposed is when a target port group was last known not to serve the logical
		// unit while another one did.
		deposed map[uint16]time.Time
		unflushed
	}
}

var _ block.Device = (*Device)(nil)

// Open opens the logical unit. It returns when one path is usable; the others follow by
// themselves. When no path leads to a logical unit at all the error says why of each.
func Open(ctx context.Context, o Options) (*Device, error) {
	if err := o.defaults(); err != nil {
		return nil, err
	}
	d := &Device{o: o, closing: make(chan struct{})}
	d.ctx, d.stop = context.WithCancel(context.WithoutCancel(ctx))
	d.mu.changed = make(chan struct{})
	d.mu.Lock()
	for _, t := range o.Paths {
		d.addLocked(t)
	}
	d.mu.Unlock()
	d.waiting.Add(1)
	err := d.opened(ctx)
	d.waiting.Add(-1)
	if err != nil {
		d.stop()
		d.wg.Wait()
		return nil, fmt.Errorf("multipath: open %s lun %d: %w", o.Paths[0].IQN, o.Paths[0].LUN, err)
	}
	return d, nil
}

// Add gives the device one more path, for instance to a node that has got a copy of the volume. One that it
// has already changes nothing.
func (d *Device) Add(t Target) error {
	if err := t.check(); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.closed {
		return errClosed
	}
	if !slices.ContainsFunc(d.mu.paths, func(p *path) bool { return p.to == t }) {
		d.addLocked(t)
	}
	return nil
}

func (d *Device) addLocked(t Target) {
	p := &path{d: d, index: len(d.mu.paths), to: t, kick: make(chan struct{}, 1)}
	d.mu.paths = append(d.mu.paths, p)
	d.wg.Go(p.run)
}

// opened waits for the first usable path. It gives up when every path was refused once:
// a name or a secret that is wrong now is wrong later.
func (d *Device) opened(ctx context.Context) error {
	limit := time.NewTimer(d.o.Session.LoginTimeout * 3)
	defer limit.Stop()
	for late := false; ; {
		d.mu.Lock()
		changed := d.mu.changed
		usable, tried := false, true
		var errs []error
		for _, p := range d.mu.paths {
			usable = usable || p.usableLocked()
			tried = tried && p.tried && p.leg == nil
			errs = append(errs, fmt.Errorf("%s: %w", p.to.Portal, p.whyLocked()))
		}
		d.mu.Unlock()
		switch {
		case usable:
			return nil
		case tried || late:
			return errors.Join(errs...)
		}
		select {
		case <-changed:
		case <-limit.C:
			late = true
		case <-ctx.Done():
			return errors.Join(append(errs, context.Cause(ctx))...)
		}
	}
}

// ID is the designator that all paths share, as TYPE.HEX of VPD page 83h (naa.6…).
func (d *Device) ID() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.id
}

// Info implements block.Device.
func (d *Device) Info() block.Info { return *d.info.Load() }

// ReadAt implements block.Device.
func (d *Device) ReadAt(ctx context.Context, p []byte, off int64) error {
	return d.call(ctx, request{op: "read", off: off, n: int64(len(p)), do: func(ctx context.Context, dev *initiator.Device) error {
		return dev.ReadAt(ctx, p, off)
	}})
}

// WriteAt implements block.Device.
func (d *Device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	return d.call(ctx, request{op: "write", off: off, n: int64(len(p)), writes: true, durable: fl&block.FUA != 0, do: func(ctx context.Context, dev *initiator.Device) error {
		return dev.WriteAt(ctx, p, off, fl)
	}})
}

// Unmap implements block.Device.
func (d *Device) Unmap(ctx context.Context, off, n int64) error {
	return d.call(ctx, request{op: "unmap", off: off, n: n, writes: true, do: func(ctx context.Context, dev *initiator.Device) error {
		return dev.Unmap(ctx, off, n)
	}})
}

// WriteZeroes implements block.Device.
func (d *Device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return d.call(ctx, request{op: "write zeroes", off: off, n: n, writes: true, durable: fl&block.FUA != 0, do: func(ctx context.Context, dev *initiator.Device) error {
		return dev.WriteZeroes(ctx, off, n, fl)
	}})
}

// Extents implements block.Device.
func (d *Device) Extents(ctx context.Context, off, n int64) (out []block.Extent, err error) {
	err = d.call(ctx, request{op: "extents", off: off, n: n, do: func(ctx context.Context, dev *initiator.Device) (err error) {
		out, err = dev.Extents(ctx, off, n)
		return err
	}})
	return out, err
}

// Flush implements block.Device: what was written on any path is in the one cache of the
// logical unit.
func (d *Device) Flush(ctx context.Context) error {
	if e := d.flushErr.Load(); e != nil {
		return fmt.Errorf("multipath: flush: %w: %w", block.ErrFlushFailed, *e)
	}
	d.dirty.Store(false)
	began := time.Now()
	err := d.call(ctx, request{op: "flush", do: func(ctx context.Context, dev *initiator.Device) error { return dev.Flush(ctx) }})
	if err == nil {
		err = d.flushed(ctx, began)
	}
	if err != nil {
		d.dirty.Store(true)
	}
	if errors.Is(err, block.ErrFlushFailed) {
		d.flushErr.CompareAndSwap(nil, &err)
	}
	return err
}

// Close implements block.Device. Calls that wait for a path end with block.ErrClosed.
// What was written and not flushed is flushed, if there is a path within
// Session.LogoutTimeout.
func (d *Device) Close() error {
	d.mu.Lock()
	if d.mu.closed {
		d.mu.Unlock()
		return block.ErrClosed
	}
	d.mu.closed = true
	close(d.closing)
	var idle chan struct{}
	if d.mu.calls > 0 {
		d.mu.idle = make(chan struct{})
		idle = d.mu.idle
	}
	d.mu.Unlock()
	if idle != nil {
		<-idle
	}
	var err error
	if d.dirty.Load() && !d.Info().Caps.ReadOnly {
		ctx, cancel := context.WithTimeout(context.Background(), d.o.Session.LogoutTimeout)
		r := request{op: "flush", last: true, do: func(ctx context.Context, dev *initiator.Device) error { return dev.Flush(ctx) }}
		if err = d.attempts(ctx, &r, nil); err == nil {
			err = d.flushed(ctx, time.Now())
		}
		if err != nil {
			err = fmt.Errorf("multipath: close: what was written last may not be durable: %w", err)
		}
		cancel()
	}
	d.stop()
	d.wg.Wait()
	return err
}

// PathState is what a path is now.
type PathState struct {
	Target
	State    scsi.AccessState // of its port, valid while Up
	Up       bool             // logged in, and the right logical unit is there
	Usable   bool             // takes reads and writes
	Marginal bool             // was lost too often lately: used when there is no other
	Priority int              // as multipathd's alua prioritizer
	InFlight int              // calls
	Losses   int              // since Open
	Err      error            // why it is not usable, nil if it is
}

// Paths tells what the paths are, in the order of Options.Paths.
func (d *Device) Paths() (out []PathState) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.mu.paths {
		s := PathState{Target: p.to, State: p.state, Up: p.leg != nil, Usable: p.usableLocked(), Marginal: p.marginalLocked(time.Now()),
			InFlight: p.inFlight, Losses: p.losses}
		if s.Up {
			s.Priority = priority(p.state, p.preferred)
		}
		if !s.Usable {
			s.Err = p.whyLocked()
		}
		out = append(out, s)
	}
	return out
}

// FailbackNow returns to the best path group, as `multipathd switchgroup` would.
func (d *Device) FailbackNow() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.group = 0
}

// changeLocked wakes whoever waits for a path.
func (d *Device) changeLocked() {
	close(d.mu.changed)
	d.mu.changed = make(chan struct{})
}

// hurryUp has all paths checked now.
func (d *Device) hurryUp() {
	d.mu.Lock()
	paths := d.mu.paths
	d.mu.Unlock()
	for _, p := range paths {
		p.wake()
	}
}
