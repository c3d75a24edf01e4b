package sbd

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Verdict is what a node does at a tick.
type Verdict struct {
	// Pet reports that the node should restart the watchdog's countdown. Otherwise the watchdog
	// resets the node.
	Pet bool
	// Do, if not Clear, is the message that this node must execute: Reset, Off, CrashDump or Exit.
	// The decision is final.
	Do   Message
	From string
	// Tests are the senders of test messages seen since the last tick.
	Tests []string
	Why   string // why the watchdog is not petted
}

// Watcher makes the decisions for one node that watches its mailbox on one to three devices. It is
// pure: it takes read results and ticks, and returns verdicts.
//
// A device is good while its last successful read is no older than 3/5 of the watchdog timeout. So
// the watchdog fires at most 8/5 of its timeout after a message that could not be read, which is
// before msgwait elapses. With one or two devices one good device is enough, and with three devices
// two are needed (sbd(8)). Fence writes to enough devices that at least one good device has the
// message.
//
// A node without enough good devices keeps petting the watchdog while it is vouched for, that is,
// while its node lease is valid. This is safe because the cluster does not evict or fence a node
// before its lease has expired. An operator's manual "sbd message" to a node that cannot read any
// device also takes effect only after the lease.
//
// Unlike sbd, the watcher does not clear a mailbox after a test message. Another node may write a
// fatal message between the read and the clearing, and would then wrongly count this node as dead.
type Watcher struct {
	t     Timeouts
	dev   []device
	do    Message
	from  string
	tests []string
}

type device struct {
	good env.Boot // start of the last successful read
	test string   // sender of the test message in the mailbox
}

// NewWatcher returns a watcher for n devices, all of which initially count as good.
func NewWatcher(t Timeouts, n int, now env.Boot) *Watcher {
	w := &Watcher{t: t, dev: make([]device, n)}
	for i := range w.dev {
		w.dev[i].good = now
	}
	return w
}

// Read records a successful read of device i that started at the given time. Do not call it for a
// failed or unfinished read. Messages that sbd does not define are ignored.
func (w *Watcher) Read(i int, begun env.Boot, m Message, from string) {
	d := &w.dev[i]
	d.good = max(d.good, begun)
	switch {
	case m == Test && d.test != from:
		d.test = from
		w.tests = append(w.tests, from)
	case m == Clear:
		d.test = ""
	case m.Kills() && !w.do.Kills(), m == Exit && w.do == Clear:
		w.do, w.from = m, from
	}
}

// Tick returns the current verdict. vouched reports that this node holds its node lease.
func (w *Watcher) Tick(now env.Boot, vouched bool) Verdict {
	v := Verdict{Do: w.do, From: w.from, Tests: w.tests}
	w.tests = nil
	if w.do.Kills() {
		v.Why = "received the message " + w.do.String() + " from " + w.from
		return v
	}
	good := 0
	for _, d := range w.dev {
		if now.Sub(d.good) <= w.t.Watchdog*3/5 {
			good++
		}
	}
	need := 1
	if len(w.dev) > 2 {
		need = len(w.dev)/2 + 1
	}
	v.Pet = good >= need || vouched
	if !v.Pet {
		v.Why = fmt.Sprintf("only %d of %d devices are responding, and the node lease has expired", good, len(w.dev))
	}
	return v
}

// Hooks are the callbacks through which Watch acts. They are called from one goroutine, and all
// must be set.
type Hooks struct {
	Pet     func()                         // pets the watchdog
	Do      func(m Message, from string)   // resets, powers off or crashes this machine; Exit stops watching
	Test    func(from string)              // a test message has arrived
	Vouched func() bool                    // reports whether the node lease is valid
	Failed  func(device string, err error) // a read failed
	Silent  func(why string)               // the watchdog is not being petted
}

// Watch polls the node's mailboxes until it receives Exit or a fatal message, or ctx is canceled.
// slots are the node's slot numbers on the disks (see Join). Watch returns nil after it has passed
// Exit or a fatal message to Do, and otherwise the error of ctx. It waits for its reader
// goroutines, so it blocks for as long as a device hangs.
func Watch(ctx context.Context, clock env.Clock, t Timeouts, disks []*Disk, slots []int, h Hooks) error {
	if len(disks) < 1 || len(disks) > 3 || len(slots) != len(disks) {
		return fmt.Errorf("watch sbd: %w: %d devices, %d slots", ErrParam, len(disks), len(slots))
	}
	if err := t.Validate(); err != nil {
		return fmt.Errorf("watch sbd: %w", err)
	}
	type reading struct {
		i     int
		begun env.Boot
		m     Message
		from  string
		err   error
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	loop := max(t.Loop, 100*time.Millisecond)
	ch := make(chan reading)
	for i, d := range disks {
		wg.Go(func() {
			for {
				r := reading{i: i, begun: clock.Now()}
				r.m, r.from, r.err = d.Mailbox(slots[i])
				select {
				case ch <- r:
				case <-ctx.Done():
					return
				}
				if clock.Sleep(ctx, loop) != nil {
					return
				}
			}
		})
	}
	// A hung device produces no reads, so a ticker ensures that verdicts are still made.
	ticks := make(chan struct{})
	wg.Go(func() {
		for clock.Sleep(ctx, min(loop, t.Watchdog/5)) == nil {
			select {
			case ticks <- struct{}{}:
			case <-ctx.Done():
				return
			}
		}
	})
	w := NewWatcher(t, len(disks), clock.Now())
	for {
		select {
		case r := <-ch:
			if r.err != nil {
				h.Failed(disks[r.i].path, r.err)
				continue
			}
			w.Read(r.i, r.begun, r.m, r.from)
		case <-ticks:
		case <-ctx.Done():
			return ctx.Err()
		}
		v := w.Tick(clock.Now(), h.Vouched())
		for _, from := range v.Tests {
			h.Test(from)
		}
		if v.Do != Clear {
			h.Do(v.Do, v.From)
			return nil
		}
		if v.Pet {
			h.Pet()
		} else {
			h.Silent(v.Why)
		}
	}
}
