// Package selffence resets or powers off the local machine when the cluster must continue without
// it. The trigger is either the watchdog or a message from another node on a shared disk (sbd).
package selffence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/fence/sbd"
	"github.com/blockhouse-san/blockhouse/fence/watchdog"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// watchdogSchedule decides whether the watchdog may be petted. It is pure and depends only on the
// node lease. So anything that keeps this process from getting a lease also stops the petting, such
// as a broken cable, a deadlock or an overloaded machine.
//
//	lease end          last pet                       reset
//	----|------------------|----------------------------|
//	    t_orphan - timeout            timeout
//
// The workers have stopped by the time of the reset: locks and services when the lease expires, and
// storage after t_orphan (SAFETY §2). The machine is not reset earlier, because an election or a
// restart of the control process can leave all healthy nodes without a lease for a while.
type watchdogSchedule struct {
	timeout time.Duration // watchdog timeout
	orphan  time.Duration // T_orphan
	every   time.Duration // interval between pets
	end     env.Boot      // expiry of the node lease
}

func (l watchdogSchedule) grace() time.Duration {
	if l.orphan <= l.timeout {
		return 0
	}
	return l.orphan - l.timeout + l.every // the last pet may be one interval old
}

func (l watchdogSchedule) mayPet(now env.Boot) bool { return now < l.end.Add(l.grace()) }

// resetTime returns the latest time at which the machine is reset if no new lease is granted.
func (l watchdogSchedule) resetTime() env.Boot { return l.end.Add(l.grace() + l.timeout) }

// watchdogDevice is a running watchdog.Dog.
type watchdogDevice interface {
	Identity() string
	NoWayOut() bool
	Pet() error
	Stop() error
	Leave() error
	End(watchdog.Way) error
}

// Fence self-fences this machine when the cluster must continue without it. The watchdog resets the
// machine if the node lease is not renewed, and an sbd message resets it or powers it off. The
// watchdog is armed only after the first lease, so a machine that boots into a cluster without
// quorum does not enter a reset loop.
type Fence struct {
	cfg   config.Config
	node  string
	boot  string // kernel boot ID
	clock env.Clock
	log   *zap.Logger
	open  func(path string, timeout time.Duration) (watchdogDevice, error)

	leased chan struct{} // closed when the first lease is granted
	cancel context.CancelFunc
	done   chan struct{} // closed when run has returned and petting has stopped

	mu struct {
		sync.Mutex
		leash watchdogSchedule
		first bool // a lease was granted
		dog   watchdogDevice
		said  bool // the imminent reset has been logged
		told  bool // a fatal sbd message has arrived, so petting has stopped
		state api.SelfFence
	}
	slotted atomic.Bool // this node may have a slot
	mailbox atomic.Bool // another node may write to this node's mailbox
	// The following fields belong to the goroutine of run, and to Disarm after run has returned.
	resumed bool // an earlier process left the watchdog running
	disks   []*sbd.Disk
	slots   []int
	loop    time.Duration // interval between mailbox reads
}

// New returns the Fence of a node whose kernel boot ID is boot.
func New(cfg config.Config, node, boot string, clock env.Clock, log *zap.Logger) *Fence {
	s := &Fence{cfg: cfg, node: node, boot: boot, clock: clock, log: log,
		leased: make(chan struct{}), done: make(chan struct{}),
		open: func(path string, timeout time.Duration) (watchdogDevice, error) {
			g, err := watchdog.Open(path, timeout)
			if err != nil {
				return nil, err // avoid a nil *Dog in a non-nil interface
			}
			return g, nil
		}}
	timeout := cfg.Watchdog.Timeout.D()
	s.mu.leash = watchdogSchedule{timeout: timeout, orphan: cfg.Times().TOrphan, every: min(timeout/5, time.Second)}
	s.mailbox.Store(len(cfg.SBD.Devices) > 0)
	s.mu.state.Watchdog = api.WatchdogOff
	if cfg.Watchdog.Device != "" {
		s.mu.state.Watchdog = api.WatchdogWaits
	}
	return s
}

// Granted records a node lease that expires at end.
func (s *Fence) Granted(end env.Boot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.leash.end = max(s.mu.leash.end, end)
	if !s.mu.first {
		s.mu.first = true
		close(s.leased)
	}
}

// State returns the self-fencing state for status output. If petting has stopped, it also returns
// the time left until the reset.
func (s *Fence) State() (st api.SelfFence, in time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now := s.clock.Now(); s.mu.dog != nil && !s.mu.leash.mayPet(now) {
		in = max(s.mu.leash.resetTime().Sub(now), time.Millisecond)
	}
	return s.mu.state, in
}

func (s *Fence) set(change func(*api.SelfFence)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.mu.state)
}

// pet pets the watchdog if that is allowed. No other code pets it.
func (s *Fence) pet() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.clock.Now()
	switch {
	case s.mu.told || s.mu.dog == nil:
	case s.mu.leash.mayPet(now):
		s.mu.said = false
		if err := s.mu.dog.Pet(); err != nil {
			s.log.Error("cannot feed the watchdog", zap.Error(err))
		}
	case !s.mu.said:
		s.mu.said = true
		s.log.Error("node lease expired and was not renewed; the watchdog will reset this node",
			zap.Duration("within", s.mu.leash.resetTime().Sub(now)))
	}
}

func (s *Fence) marker() string { return filepath.Join(s.cfg.DataDir, "watchdog") }

// Start runs self-fencing in the background until Disarm is called or ctx is canceled. Canceling
// ctx leaves the watchdog running.
func (s *Fence) Start(ctx context.Context) {
	ctx, s.cancel = context.WithCancel(ctx)
	go func() {
		defer close(s.done)
		if s.cfg.Watchdog.Device != "" {
			s.run(ctx)
		}
	}()
}

func (s *Fence) run(ctx context.Context) {
	// An earlier process may have left the watchdog running, and another node may have written to
	// the mailbox since then.
	b, err := os.ReadFile(s.marker())
	s.resumed = err == nil && string(bytes.TrimSpace(b)) == s.boot
	var wg sync.WaitGroup
	defer wg.Wait()
	// Join immediately. After a boot, a message in the mailbox is known to be stale only until the
	// node becomes a member.
	joined, stopJoining := s.startJoining(ctx, &wg)
	if s.resumed && len(s.cfg.SBD.Devices) == 0 {
		s.mu.Lock()
		s.mu.leash.end = max(s.mu.leash.end, s.clock.Now()) // allow time to get a lease
		s.mu.Unlock()
	} else {
		// Do not pet a running watchdog until the mailbox has been read or a lease has been
		// granted.
		readable := joined
		if !s.resumed {
			readable = nil
		}
		select {
		case <-s.leased:
		case <-readable:
			s.mu.Lock()
			s.mu.leash.end = max(s.mu.leash.end, s.clock.Now())
			s.mu.Unlock()
		case <-ctx.Done():
			return
		}
	}
	withdrawn := false
	if !s.arm(ctx, func() { stopJoining(); withdrawn = true; s.withdraw() }) {
		return
	}
	if withdrawn {
		joined, _ = s.startJoining(ctx, &wg)
	}
	s.mu.Lock()
	every := s.mu.leash.every
	s.mu.Unlock()
	for {
		select {
		case <-joined:
			// From here on the mailbox watcher pets the watchdog, provided that its own checks pass
			// too.
			if s.watch(ctx) != nil {
				return
			}
			joined = nil            // an sbd message has ended the watching
			wg.Go(s.releaseMailbox) // concurrently, so that a hung disk cannot stop the petting
		default:
		}
		// The machine must not survive an unread fence message. So while the mailbox is not being
		// watched, the watchdog is petted only under a valid lease.
		if !s.mailbox.Load() || s.hasLease() {
			s.pet()
		}
		if s.clock.Sleep(ctx, every) != nil {
			return
		}
	}
}

// startJoining acquires the sbd slots in the background, if sbd is configured. It closes joined on
// success. The function stop cancels the attempt and waits for it.
func (s *Fence) startJoining(ctx context.Context, wg *sync.WaitGroup) (joined chan struct{}, stop func()) {
	joined = make(chan struct{})
	if len(s.cfg.SBD.Devices) == 0 {
		return joined, func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	wg.Go(func() {
		defer close(done)
		defer cancel()
		if s.join(ctx) {
			close(joined)
		}
	})
	return joined, func() { cancel(); <-done }
}

// withdraw releases the sbd slots of a node without a watchdog. Such a node would survive a fence
// message, but the sender would take the slot as proof that it does not.
func (s *Fence) withdraw() {
	if len(s.cfg.SBD.Devices) == 0 {
		return
	}
	s.slotted.Store(true) // an earlier process may have left a slot
	switch m, from, err := s.releaseSlots(); {
	case m.Kills():
		s.log.Error("this node was fenced through sbd, but has no watchdog; reset it now", zap.String("from", from))
	case err != nil:
		s.log.Error("cannot release the sbd slot of a node without a watchdog", zap.Error(err))
	}
	s.set(func(st *api.SelfFence) { st.SBD = api.SBDFailed })
}

// releaseMailbox releases this node's sbd slots while the node keeps running, so that it can no
// longer be fenced through sbd.
func (s *Fence) releaseMailbox() {
	m, from, err := s.releaseSlots()
	switch {
	case m.Kills():
		s.handleMessage(m, from)
	case err != nil:
		s.log.Error("cannot release the sbd slot; from now on the watchdog resets this node as soon as it has no lease",
			zap.Error(err))
	default:
		s.mailbox.Store(false)
	}
}

func (s *Fence) hasLease() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.clock.Now() < s.mu.leash.end
}

// arm starts the watchdog, or takes over a running one. It calls failed after each attempt that
// fails.
func (s *Fence) arm(ctx context.Context, failed func()) bool {
	dev, timeout := s.cfg.Watchdog.Device, s.cfg.Watchdog.Timeout.D()
	for said := ""; ; {
		// Write the marker first, so that the next process always knows about a running watchdog.
		err := durable.WriteFileOrSpare(s.marker(), []byte(s.boot+"\n"), 0o600)
		var g watchdogDevice
		if err == nil {
			g, err = s.open(dev, timeout)
		}
		if err == nil {
			s.mu.Lock()
			s.mu.dog = g
			s.mu.state.Watchdog, s.mu.state.TimeoutNS, s.mu.state.Error = api.WatchdogArmed, timeout, ""
			if g.NoWayOut() {
				s.mu.state.Error = "the driver of " + dev +
					" has nowayout set, so even a planned stop of clusterd resets the node"
			}
			s.mu.Unlock()
			s.log.Info("watchdog armed", zap.String("device", dev), zap.String("driver", g.Identity()),
				zap.Duration("timeout", timeout), zap.Bool("nowayout", g.NoWayOut()))
			return true
		}
		failed()
		if said != err.Error() {
			said = err.Error()
			s.log.Error("cannot arm the watchdog; this node will not reset itself if it loses its lease", zap.Error(err))
			s.set(func(st *api.SelfFence) { st.Watchdog, st.Error = api.WatchdogFailed, err.Error() })
		}
		if s.clock.Sleep(ctx, 5*time.Second) != nil {
			return false
		}
	}
}

// join acquires this node's sbd slots, retrying until ctx is canceled. It reports whether it
// succeeded.
func (s *Fence) join(ctx context.Context) bool {
	s.set(func(st *api.SelfFence) { st.SBD = api.SBDJoining })
	for said := ""; ctx.Err() == nil; {
		err := s.tryJoin(ctx)
		if err == nil {
			return true
		}
		if said != err.Error() && ctx.Err() == nil {
			said = err.Error()
			s.log.Error("this node cannot be fenced through sbd", zap.Error(err))
			s.set(func(st *api.SelfFence) { st.SBD, st.Error = api.SBDFailed, err.Error() })
		}
		_ = s.clock.Sleep(ctx, 5*time.Second)
	}
	return false
}

func (s *Fence) tryJoin(ctx context.Context) (err error) {
	disks, err := openSBD(s.cfg.SBD.Devices)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, closeSBD(disks))
		}
	}()
	loop := time.Second // one read per second also pets the watchdog in time
	for _, d := range disks {
		h, err := d.Header()
		if err != nil {
			return err
		}
		loop = min(loop, h.Timeouts.Loop)
		if h.Timeouts.Watchdog < s.cfg.Watchdog.Timeout.D() {
			return fmt.Errorf("SBD device %s was created for a watchdog timeout of %v, but this node uses %v, "+
				"so msgwait would expire before the watchdog fires; "+
				"recreate the device with a longer timeout, or lower watchdog.timeout",
				d.Path(), h.Timeouts.Watchdog, s.cfg.Watchdog.Timeout.D())
		}
	}
	s.slotted.Store(true)
	slots, found, err := sbd.Join(ctx, s.clock, disks, s.node, false)
	if err != nil {
		return err
	}
	// A node is never fenced while it holds a lease or before its first lease. A message that is
	// found at such a time was meant for the previous boot.
	s.mu.Lock()
	old := !s.resumed && !s.mu.first || s.clock.Now() < s.mu.leash.end
	s.mu.Unlock()
	for i, m := range found {
		if m != sbd.Clear && old {
			if err := disks[i].Send(s.node, s.node, sbd.Clear); err != nil {
				return err
			}
		}
	}
	s.disks, s.slots, s.loop = disks, slots, loop
	s.set(func(st *api.SelfFence) { st.SBD, st.Error = api.SBDJoining, "" })
	s.log.Info("sbd slots allocated", zap.Strings("devices", s.cfg.SBD.Devices), zap.Ints("slots", slots),
		zap.Stringers("found", found))
	return nil
}

// openSBD opens all devices or none.
func openSBD(paths []string) ([]*sbd.Disk, error) {
	var disks []*sbd.Disk
	for _, p := range paths {
		d, err := sbd.Open(p, true)
		if err != nil {
			return nil, errors.Join(err, closeSBD(disks))
		}
		disks = append(disks, d)
	}
	return disks, nil
}

func closeSBD(disks []*sbd.Disk) (err error) {
	for _, d := range disks {
		err = errors.Join(err, d.Close())
	}
	return err
}

// watch polls the mailbox and executes its messages. It returns nil after a message to stop
// watching.
func (s *Fence) watch(ctx context.Context) error {
	// Use this machine's watchdog timeout, which is no longer than the one in the disk headers.
	t := sbd.Timeouts{Watchdog: s.cfg.Watchdog.Timeout.D(), Loop: s.loop, MsgWait: 2 * s.cfg.Watchdog.Timeout.D()}
	s.set(func(st *api.SelfFence) { st.SBD = api.SBDWatching })
	failed := map[string]string{}
	err := sbd.Watch(ctx, s.clock, t, s.disks, s.slots, sbd.Hooks{
		Pet: s.pet,
		Do:  s.handleMessage,
		Test: func(from string) {
			s.log.Info("sbd test message received", zap.String("from", from))
		},
		Vouched: s.hasLease,
		Failed: func(device string, err error) {
			if failed[device] != err.Error() {
				failed[device] = err.Error()
				s.log.Warn("cannot read the sbd mailbox", zap.String("device", device), zap.Error(err))
			}
		},
		Silent: func(why string) {
			s.log.Error("stopped feeding the watchdog; it will reset this node", zap.String("why", why))
		},
	})
	s.mu.Lock()
	told := s.mu.told
	s.mu.Unlock()
	switch {
	case told:
		return errFenced
	case err == nil:
		s.set(func(st *api.SelfFence) { st.SBD = "" })
	}
	return err
}

var errFenced = errors.New("received an sbd fence message")

// handleMessage executes a message from the mailbox.
func (s *Fence) handleMessage(m sbd.Message, from string) {
	way, deadly := map[sbd.Message]watchdog.Way{sbd.Reset: watchdog.Reset, sbd.Off: watchdog.Off,
		sbd.CrashDump: watchdog.Crash}[m]
	if !deadly {
		s.log.Warn("sbd exit message received; no longer watching the mailbox", zap.String("from", from))
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.told = true
	s.log.Error("sbd fence message received; fencing this node", zap.Stringer("message", m), zap.String("from", from))
	if err := s.mu.dog.End(way); err != nil {
		s.log.Error("cannot execute the sbd fence message; the watchdog will reset this node", zap.Error(err))
	}
}

// releaseSlots releases this node's slots, so that it can no longer be fenced through sbd. If a
// fatal message has already arrived, it returns that message and its sender.
func (s *Fence) releaseSlots() (sbd.Message, string, error) {
	if s.disks == nil && s.slotted.Load() { // the join was interrupted
		d, err := openSBD(s.cfg.SBD.Devices)
		if err != nil {
			return sbd.Clear, "", err
		}
		s.disks = d
	}
	left := 0
	var errs []error
	for _, d := range s.disks {
		n, err := d.Lookup(s.node)
		var m sbd.Message
		var from string
		if err == nil {
			m, from, err = sbd.Leave([]*sbd.Disk{d}, []int{n}, s.node)
		}
		switch {
		case m.Kills():
			return m, from, nil
		case err == nil, errors.Is(err, sbd.ErrNoSlot):
			left++
		default:
			errs = append(errs, err)
		}
	}
	// Fencing needs more than half of the devices, so slots may remain on up to half of them.
	if n := len(s.disks); 2*(n-left) > n {
		return sbd.Clear, "", errors.Join(errs...)
	}
	err := closeSBD(s.disks)
	s.disks, s.slots = nil, nil
	s.slotted.Store(false)
	return sbd.Clear, "", err
}

// Wait returns when the context passed to Start has been canceled and petting has stopped.
func (s *Fence) Wait() { <-s.done }

// Disarm disarms self-fencing for a planned stop, after which the machine keeps running. It
// requires that the workers have exited and that no cluster resource is still in use; workers is
// the error from stopping them. If a safe stop is not possible, the watchdog stays armed and resets
// the machine.
func (s *Fence) Disarm(workers error) {
	if workers != nil && s.cfg.Watchdog.Device != "" {
		s.log.Error("workers did not exit; the watchdog stays armed and will reset this node", zap.Error(workers))
		return
	}
	s.cancel()
	<-s.done
	s.mu.Lock()
	g, told := s.mu.dog, s.mu.told
	s.mu.Unlock()
	if g == nil || told {
		return
	}
	m, from, err := s.releaseSlots()
	if m.Kills() {
		s.handleMessage(m, from)
		return
	}
	if err != nil {
		s.log.Error("cannot release the sbd slot; the watchdog stays armed and will reset this node", zap.Error(err))
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.dog = nil
	if err := g.Stop(); err != nil {
		s.log.Error("cannot disarm the watchdog; it will reset this node", zap.Error(err))
		return
	}
	if err := durable.RemoveKeepingSpare(s.marker()); err != nil {
		s.log.Warn("cannot remove the watchdog marker file", zap.Error(err))
	}
	s.log.Info("watchdog disarmed")
}

// Leave releases the watchdog and the mailbox, without disarming them, before this process reopens
// the member. The reopened member takes them over as a new process would. run must have returned.
func (s *Fence) Leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	var err error
	if s.mu.dog != nil && !s.mu.told {
		err = s.mu.dog.Leave()
		s.mu.dog = nil
	}
	if err = errors.Join(err, closeSBD(s.disks)); err != nil {
		s.log.Warn("cannot close the watchdog or the sbd devices before reopening them", zap.Error(err))
	}
	s.disks = nil
}
