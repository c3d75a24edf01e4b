package selffence

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/fence/sbd"
	"github.com/blockhouse-san/blockhouse/fence/watchdog"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

func TestWatchdogSchedule(t *testing.T) {
	t.Parallel()
	const s = time.Second
	for _, c := range []struct {
		timeout, orphan time.Duration
		lastPet, reset  time.Duration // after the lease expires
	}{
		{5 * s, 10 * s, 5*s + s/2, 10*s + s/2}, // storage may keep serving for t_orphan
		{5 * s, 3 * s, 0, 5 * s},               // no extra time if t_orphan is at most the timeout
		{5 * s, 5 * s, 0, 5 * s},
		{5 * s, 0, 0, 5 * s},
	} {
		l := watchdogSchedule{timeout: c.timeout, orphan: c.orphan, every: s / 2, end: env.Boot(100 * s)}
		last := l.end.Add(c.lastPet)
		if !l.mayPet(last-1) || l.mayPet(last) || l.resetTime() != l.end.Add(c.reset) {
			t.Errorf("%+v: pets to the end %v, after it %v, reset %v after the lease", c, l.mayPet(last-1), l.mayPet(last),
				l.resetTime().Sub(l.end))
		}
	}
}

// fakeDog is a watchdog that runs on the test's clock.
type fakeDog struct {
	clock    *env.Manual
	timeout  time.Duration
	pet      env.Boot
	stopped  bool
	ended    watchdog.Way
	noWayOut bool
}

func (d *fakeDog) Identity() string         { return "fake" }
func (d *fakeDog) NoWayOut() bool           { return d.noWayOut }
func (d *fakeDog) Pet() error               { d.pet = d.clock.Now(); return nil }
func (d *fakeDog) Stop() error              { d.stopped = true; return nil }
func (d *fakeDog) Leave() error             { return nil }
func (d *fakeDog) End(w watchdog.Way) error { d.ended = w; return nil }
func (d *fakeDog) fired() bool              { return !d.stopped && d.clock.Now().Sub(d.pet) > d.timeout }

type fencedMachine struct {
	*Fence
	t     *testing.T
	clock *env.Manual
	dog   *fakeDog
}

// machine returns a fake machine with a 5 s watchdog and a 2 s lease. Call it inside a synctest
// bubble.
func machine(t *testing.T, dir, boot string, devices ...string) *fencedMachine {
	cfg := config.Default()
	cfg.DataDir = dir
	cfg.Watchdog.Device = "/dev/fake"
	cfg.SBD.Devices = devices
	m := &fencedMachine{t: t, clock: env.NewManual(env.Boot(time.Hour))}
	m.Fence = New(cfg, "n1", boot, m.clock, zap.NewNop())
	m.open = func(_ string, timeout time.Duration) (watchdogDevice, error) {
		m.dog = &fakeDog{clock: m.clock, timeout: timeout, pet: m.clock.Now()}
		return m.dog, nil
	}
	return m
}

// run advances the time, with or without lease renewals, and reports whether and when the watchdog
// fired.
func (m *fencedMachine) run(d time.Duration, leased bool) (env.Boot, bool) {
	const step = 50 * time.Millisecond
	for range d / step {
		if leased {
			m.Granted(m.clock.Now().Add(2 * time.Second))
		}
		m.clock.Step(step)
		synctest.Wait()
		if m.dog != nil && m.dog.fired() {
			return m.clock.Now(), true
		}
	}
	return 0, false
}

// A node that gets a lease again is not reset, even if the election after the old leader's power
// loss was slow. A node that gets no lease is reset, but not before its target has had to stop.
func TestSurvivorIsNotReset(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := machine(t, t.TempDir(), "boot-1")
		m.Start(t.Context())
		if m.run(time.Minute, false); m.dog != nil {
			t.Fatal("the watchdog runs before the first lease: without a quorum the machine would be reset for ever")
		}
		for range 20 {
			m.run(5*time.Second, true)
			// The lease is valid for 2 s more, and t_orphan begins when it expires.
			if _, fired := m.run(11900*time.Millisecond, false); fired {
				t.Fatal("a healthy node was reset while the others elected a leader")
			}
		}
		m.run(time.Second, true)
		over := m.clock.Now().Add(2 * time.Second)
		at, fired := m.run(time.Minute, false)
		if after := at.Sub(over); !fired || after < 10*time.Second || after > 12*time.Second {
			t.Errorf("without a lease: reset %v, %v after its end", fired, after)
		}
		if _, in := m.State(); in <= 0 {
			t.Error("status does not say that the machine resets itself")
		}
		m.cancel()
		<-m.done
	})
}

// A planned stop disarms the watchdog unless workers hang. A control process that dies leaves the
// watchdog running, and the next process takes it over without a lease.
func TestPlannedEndAndTakeover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		m := machine(t, dir, "boot-1")
		m.Start(t.Context())
		m.run(time.Second, true)
		m.cancel() // simulate a crash
		<-m.done
		if m.dog.stopped {
			t.Error("a control that dies stops the watchdog")
		}
		m = machine(t, dir, "boot-1")
		m.Start(t.Context())
		if synctest.Wait(); m.dog == nil {
			t.Fatal("the running watchdog is not taken over")
		}
		if _, fired := m.run(9*time.Second, false); fired {
			t.Error("a control that was restarted has no time to get a lease")
		}
		m.run(time.Second, true)
		m.Disarm(errors.New("a worker hangs"))
		if m.dog.stopped {
			t.Error("the watchdog is stopped although a worker hangs")
		}
		m.Disarm(nil)
		if !m.dog.stopped {
			t.Error("a planned end resets the machine")
		}
		m = machine(t, dir, "boot-1")
		m.Start(t.Context())
		if m.run(time.Second, false); m.dog != nil {
			t.Error("the watchdog runs although it was stopped")
		}
		m.Disarm(nil)
	})
}

func sbdFile(t *testing.T) (string, *sbd.Disk) {
	p := filepath.Join(t.TempDir(), "sbd")
	if err := os.WriteFile(p, make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	d, err := sbd.Open(p, true)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.Close() })
	if _, err := d.Create(sbd.Timeouts{Watchdog: 5 * time.Second, Loop: time.Second, MsgWait: 10 * time.Second},
		uuid.New(), false); err != nil {
		t.Fatal(err)
	}
	return p, d
}

func TestMailbox(t *testing.T) {
	t.Parallel()
	p, d := sbdFile(t)
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		send := func(m sbd.Message) {
			if err := d.Send("n1", "n2", m); err != nil {
				t.Fatal(err)
			}
		}
		// A message from before this boot was meant for the previous kernel.
		if _, err := d.Allocate(t.Context(), env.Real{}, "n1"); err != nil {
			t.Fatal(err)
		}
		send(sbd.Reset)
		m := machine(t, dir, "boot-1", p)
		m.Start(t.Context())
		m.run(3*time.Second, true)
		if st, _ := m.State(); m.dog.ended != 0 || st.SBD != api.SBDWatching || st.Error != "" {
			t.Fatalf("an old message ended the machine (%q), or it does not watch: %+v", m.dog.ended, st)
		}
		// A message that arrives during a restart of the control process is not missed.
		m.cancel()
		<-m.done
		send(sbd.Off)
		m = machine(t, dir, "boot-1", p)
		m.Start(t.Context())
		m.run(3*time.Second, false)
		if m.dog == nil || m.dog.ended != watchdog.Off {
			t.Fatalf("the message that came while control was down is not obeyed: %+v", m.dog)
		}
		petted := m.dog.pet
		if m.run(4*time.Second, true); m.dog.pet != petted {
			t.Error("the watchdog is petted after the end was ordered")
		}
		if m.Disarm(nil); m.dog.stopped {
			t.Error("a planned stop undoes the end that was ordered")
		}

		// A planned stop releases the slot before it disarms the watchdog.
		dir = t.TempDir()
		m = machine(t, dir, "boot-2", p)
		m.Start(t.Context())
		m.run(3*time.Second, true)
		if m.Disarm(nil); !m.dog.stopped {
			t.Error("a planned end resets the machine")
		}
		if _, err := d.Lookup("n1"); !errors.Is(err, sbd.ErrNoSlot) {
			t.Errorf("the slot of a node that does not watch: %v", err)
		}
		// After an exit message, the node keeps running and has no slot.
		m = machine(t, dir, "boot-2", p)
		m.Start(t.Context())
		m.run(3*time.Second, true)
		send(sbd.Exit)
		m.run(3*time.Second, true)
		if _, err := d.Lookup("n1"); !errors.Is(err, sbd.ErrNoSlot) || m.dog.ended != 0 {
			t.Errorf("after exit: %v, ended by %q", err, m.dog.ended)
		}
		if _, fired := m.run(5*time.Second, true); fired {
			t.Error("a node that watches no more is not petted")
		}
		m.Disarm(nil)
		// A message that arrived just before the planned stop is executed.
		m = machine(t, dir, "boot-2", p)
		m.Start(t.Context())
		m.run(3*time.Second, true)
		send(sbd.Reset)
		if m.Disarm(nil); m.dog.stopped || m.dog.ended != watchdog.Reset {
			t.Errorf("stopped %v, ended by %q", m.dog.stopped, m.dog.ended)
		}
	})
}

// When a process reopens its member, as after a tiebreak, the reopened member takes over the
// running watchdog.
func TestReopenedMemberKeepsTheWatchdog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		m := machine(t, dir, "boot-1")
		ctx, cancel := context.WithCancel(t.Context())
		m.Start(ctx)
		m.run(5*time.Second, true)
		cancel()
		<-m.done
		m.Leave()
		if m.dog.stopped || m.Fence.mu.dog != nil {
			t.Fatalf("stopped %v; the device is still held: %v", m.dog.stopped, m.Fence.mu.dog != nil)
		}
		next := machine(t, dir, "boot-1")
		next.Start(t.Context())
		if at, fired := next.run(4*time.Second, false); next.dog == nil || fired {
			t.Fatalf("not taken over: %v, fired at %v", next.dog == nil, at)
		}
	})
}

// A node whose watchdog cannot be opened must not have an sbd slot, because fencing it through the
// slot would succeed while it keeps running.
func TestNoSlotWithoutAWatchdog(t *testing.T) {
	t.Parallel()
	p, d := sbdFile(t)
	synctest.Test(t, func(t *testing.T) {
		m := machine(t, t.TempDir(), "boot-1", p)
		var repaired atomic.Bool
		open := m.open
		m.open = func(path string, timeout time.Duration) (watchdogDevice, error) {
			if !repaired.Load() {
				return nil, os.ErrNotExist
			}
			return open(path, timeout)
		}
		m.Start(t.Context())
		defer func() { m.cancel(); <-m.done }()
		m.run(3*time.Second, false)
		if _, err := d.Lookup("n1"); err != nil {
			t.Fatalf("the node has no slot before its first lease: %v", err)
		}
		m.run(time.Second, true)
		if _, err := d.Lookup("n1"); !errors.Is(err, sbd.ErrNoSlot) {
			t.Fatalf("the node keeps its slot without a watchdog: %v", err)
		}

		repaired.Store(true)
		_, fired := m.run(15*time.Second, true)
		st, _ := m.State()
		if _, err := d.Lookup("n1"); err != nil || fired || st.SBD != api.SBDWatching || st.Error != "" {
			t.Errorf("after the repair: slot %v, reset %t, %+v", err, fired, st)
		}
	})
}
