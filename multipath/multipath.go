// Package multipath provides one block.Device over several iSCSI paths to the same logical unit, in
// user space. It is not needed where the kernel's dm-multipath is available.
//
// A path is a portal, a target and a LUN. The logical unit on each path must have the same
// designator in VPD page 83h. Paths are grouped by the access state that REPORT TARGET PORT GROUPS
// returns for their port. Commands go to the best group that has a usable path, and the selector
// picks the path within that group.
//
// A command that could not be completed on one path is retried on another. The caller gets an error
// if the logical unit itself reports one (medium error, illegal request, reservation conflict), or
// if the logical unit was unreachable for Options.NoPathTimeout.
//
// # Writes in doubt
//
// When a path is lost, a write on it may have been executed, or it may still be waiting in a buffer
// of the network or the target. If the write were retried on another path immediately, a newer
// write to the same blocks could follow it there and then be overwritten by the delayed original. A
// write is therefore retried only when it is certain that the old path executes nothing more. That
// is the case when one of these conditions holds:
//
//   - The path has logged in again with its ISID, at its own portal or at another portal of the
//     same portal group. Session reinstatement terminates the old session's commands (RFC 7143
//     section 6.3.5).
//   - Another port serves the logical unit and reports that the lost port does not. The volume's
//     new epoch has then fenced the lost port. This applies only to Blockhouse targets.
//   - Options.Silence has elapsed. Blockhouse targets reset unresponsive connections and do not
//     execute the commands that arrived on them.
//
// No other write to the same blocks starts until then, and until the write has completed.
//
// # Writes that the target has lost
//
// A target that lost power reports the unit attention 29/00. If it had acknowledged writes that no
// flush has covered, the next flush fails, and so does every later one.
//
//	multipath.go   Options, Device
//	call.go        retrying a call across paths
//	path.go        one path: login, health checks, loss, fencing of lost sessions
//	choose.go      path groups, selectors, failback
//	unflushed.go   tracking of writes that a power loss at the target could discard
//	ranges.go      ordering of overlapping writes
//	url.go         iscsi:// URLs with several portals
//
// Each path has one goroutine, and Close returns when all of them have exited. ranges.mu and
// Device.mu are leaf locks, and neither is held during a call into a session.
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

// Target is the destination of one path.
type Target struct {
	Portal string // ADDRESS[:PORT]
	IQN    string
	LUN    scsi.LUN
}

// Options configures Open. The zero value of a field selects its default.
type Options struct {
	Paths []Target

	// Session is the login configuration of all paths. Session.Path applies to the first path and
	// is incremented for each further path, so that every path has its own stable ISID. In this
	// package NopInterval and NopTimeout default to 1 s, and LoginTimeout defaults to 5 s.
	Session initiator.Config

	Selector Selector
	Failback Failback

	// CheckInterval is the time between two checks of a healthy path. The default is 1 s. While a
	// command is waiting for a path or for a slow response, all paths are checked 50 times a
	// second.
	CheckInterval time.Duration
	// NoPathTimeout is how long a command waits for a path before it fails with
	// block.ErrUnreachable. The default is 120 s. A negative value waits indefinitely.
	NoPathTimeout time.Duration
	// Silence is the time after the loss of a path from which its target is guaranteed not to
	// execute commands sent on that path. Zero means 3 s for Blockhouse targets, which reset a
	// connection after 2 s of silence. For other targets, zero means that elapsed time is never
	// such a guarantee.
	Silence time.Duration

	Logger *zap.Logger

	careless bool          // for tests: do not reinstate lost sessions at another portal
	drain    time.Duration // defaults to drainMost
}

const (
	hurry  = 20 * time.Millisecond  // check interval while a command is waiting
	slow   = 250 * time.Millisecond // a slower response triggers path checks
	vendor = "BLKHOUSE"             // INQUIRY vendor of Blockhouse's logical units
)

func (o *Options) defaults() error {
	if len(o.Paths) == 0 {
		return errors.New("multipath: no path is configured")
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

// Device is a logical unit that is accessed over several paths.
type Device struct {
	o    Options
	ctx  context.Context // canceled by Close after the last call has returned
	stop context.CancelFunc
	wg   sync.WaitGroup

	ranges   ranges
	info     atomic.Pointer[block.Info]
	flushErr atomic.Pointer[error] // sticky, see block.Device
	dirty    atomic.Bool           // something was written since the last flush
	waiting  atomic.Int32          // calls waiting for a path or for a slow response
	closing  chan struct{}

	mu struct {
		sync.Mutex
		paths   []*path // only appended to
		id      string  // designator of the logical unit
		vendor  string
		changed chan struct{} // closed and replaced when a path changes
		closed  bool
		calls   int
		idle    chan struct{}
		chooser
		// deposed records, for each target port group, the last time at which the group was known
		// not to serve the logical unit while another group did.
		deposed map[uint16]time.Time
		unflushed
	}
}

var _ block.Device = (*Device)(nil)

// Open opens the logical unit. It returns as soon as one path is usable, and the other paths
// connect in the background. If no path reaches a logical unit, the error includes the reason for
// each path.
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
	err := d.waitFirstPath(ctx)
	d.waiting.Add(-1)
	if err != nil {
		d.stop()
		d.wg.Wait()
		return nil, fmt.Errorf("multipath: open %s lun %d: %w", o.Paths[0].IQN, o.Paths[0].LUN, err)
	}
	return d, nil
}

// Add adds a path to the device, for example to a node that has received a replica of the volume.
// Adding an existing path has no effect.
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

// waitFirstPath waits for the first usable path. It gives up when every path has failed once,
// because retrying does not fix a wrong name or secret.
func (d *Device) waitFirstPath(ctx context.Context) error {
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

// ID returns the VPD page 83h designator that all paths share, in the form TYPE.HEX (naa.6…).
func (d *Device) ID() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.id
}

// Vendor returns the INQUIRY vendor of the logical unit, without padding.
func (d *Device) Vendor() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.vendor
}

// Info implements block.Device.
func (d *Device) Info() block.Info { return *d.info.Load() }

// ReadAt implements block.Device.
func (d *Device) ReadAt(ctx context.Context, p []byte, off int64) error {
	return d.call(ctx, request{op: "read", off: off, n: int64(len(p)),
		do: func(ctx context.Context, dev *initiator.Device) error {
			return dev.ReadAt(ctx, p, off)
		}})
}

// WriteAt implements block.Device.
func (d *Device) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	return d.call(ctx, request{op: "write", off: off, n: int64(len(p)), writes: true, durable: fl&block.FUA != 0,
		do: func(ctx context.Context, dev *initiator.Device) error {
			return dev.WriteAt(ctx, p, off, fl)
		}})
}

// Unmap implements block.Device.
func (d *Device) Unmap(ctx context.Context, off, n int64) error {
	return d.call(ctx, request{op: "unmap", off: off, n: n, writes: true,
		do: func(ctx context.Context, dev *initiator.Device) error {
			return dev.Unmap(ctx, off, n)
		}})
}

// WriteZeroes implements block.Device.
func (d *Device) WriteZeroes(ctx context.Context, off, n int64, fl block.Flags) error {
	return d.call(ctx, request{op: "write zeroes", off: off, n: n, writes: true, durable: fl&block.FUA != 0,
		do: func(ctx context.Context, dev *initiator.Device) error {
			return dev.WriteZeroes(ctx, off, n, fl)
		}})
}

// Extents implements block.Device.
func (d *Device) Extents(ctx context.Context, off, n int64) (out []block.Extent, err error) {
	err = d.call(ctx, request{op: "extents", off: off, n: n,
		do: func(ctx context.Context, dev *initiator.Device) (err error) {
			out, err = dev.Extents(ctx, off, n)
			return err
		}})
	return out, err
}

// Flush implements block.Device. Flushing on one path is enough, because writes from all paths
// share the logical unit's cache.
func (d *Device) Flush(ctx context.Context) error {
	if e := d.flushErr.Load(); e != nil {
		return fmt.Errorf("multipath: flush: %w: %w", block.ErrFlushFailed, *e)
	}
	d.dirty.Store(false)
	began := time.Now()
	err := d.call(ctx, request{op: "flush", do: func(ctx context.Context,
		dev *initiator.Device) error {
		return dev.Flush(ctx)
	}})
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

// Close implements block.Device. Calls that are waiting for a path fail with block.ErrClosed.
// Unflushed writes are flushed if a path is available within Session.LogoutTimeout.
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
		r := request{op: "flush", last: true, do: func(ctx context.Context,
			dev *initiator.Device) error {
			return dev.Flush(ctx)
		}}
		if err = d.attempts(ctx, &r, nil); err == nil {
			err = d.flushed(ctx, time.Now())
		}
		if err != nil {
			err = fmt.Errorf("multipath: close: the most recent writes may not be durable: %w", err)
		}
		cancel()
	}
	d.stop()
	d.wg.Wait()
	return err
}

// PathState is the current state of a path.
type PathState struct {
	Target
	State    scsi.AccessState // access state of the port, valid while Up
	Up       bool             // logged in, and the logical unit is the expected one
	Usable   bool             // accepts reads and writes
	Marginal bool             // lost too often recently; used only as a last resort
	Priority int              // as computed by multipathd's alua prioritizer
	InFlight int              // calls
	Losses   int              // since Open
	Err      error            // why it is not usable, nil if it is
}

// Paths returns the state of each path, in the order of Options.Paths.
func (d *Device) Paths() (out []PathState) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, p := range d.mu.paths {
		s := PathState{Target: p.to, State: p.state, Up: p.leg != nil, Usable: p.usableLocked(),
			Marginal: p.marginalLocked(time.Now()),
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

// FailbackNow switches back to the best path group, like `multipathd switchgroup`.
func (d *Device) FailbackNow() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.group = 0
}

// changeLocked wakes all goroutines that are waiting for a path to change.
func (d *Device) changeLocked() {
	close(d.mu.changed)
	d.mu.changed = make(chan struct{})
}

// wakePaths triggers an immediate check of all paths.
func (d *Device) wakePaths() {
	d.mu.Lock()
	paths := d.mu.paths
	d.mu.Unlock()
	for _, p := range paths {
		p.wake()
	}
}
