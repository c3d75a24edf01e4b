package target

import (
	"bytes"
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// starter runs writes asynchronously, like a volume with replicas on other nodes.
type starter struct {
	block.Device
	mu      sync.Mutex
	how     starterHooks
	started []func(error) block.Ender
	direct  atomic.Int64 // number of times that Starts returns false
}

// starterHooks configures the behavior of a starter's writes. Nil functions do nothing.
type starterHooks struct {
	err    error  // result of each write
	begun  func() // called for each write that is started
	local  func() // Push waits for it
	remote func() // the ends of the writes wait for it
	told   func() // called after all completions were reported
}

func (s *starter) set(h starterHooks) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.how = h
}

func (s *starter) Starts() bool { return s.direct.Add(-1) < 0 }

func (s *starter) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.how.begun != nil {
		s.how.begun()
	}
	s.started = append(s.started, func(err error) block.Ender {
		if err == nil {
			err = s.WriteAt(context.Background(), p, off, fl)
		}
		end.Ended(err, 0)
		return end
	})
}

func (s *starter) Push() {
	s.mu.Lock()
	all, h := s.started, s.how
	s.started = nil
	s.mu.Unlock()
	call := func(f func()) {
		if f != nil {
			f()
		}
	}
	call(h.local)
	go func() {
		call(h.remote)
		var ends []block.Ender
		for _, f := range all {
			ends = append(ends, f(h.err))
		}
		for _, e := range ends {
			e.Told()
		}
		call(h.told)
	}()
}

// startLUN returns a LUN backed by a starter.
func startLUN(t testing.TB, n scsi.LUN) (LUN, *starter) {
	l := lunOf(t, n)
	s := &starter{Device: l.Device}
	l.Device = s
	return l, s
}

// batch sends commands in one write, so that they are in the target's buffer together.
func (c *client) batch(ps []*iscsi.ScsiCommand, data []byte) {
	c.t.Helper()
	for _, p := range ps {
		d := data
		if !p.Write {
			d = nil
		}
		if err := c.w.Append(p, d); err != nil {
			c.t.Fatal(err)
		}
	}
	if err := c.w.Flush(); err != nil {
		c.t.Fatal(err)
	}
}

// Writes that arrive together are pushed regardless of what follows: a write to another unit,
// another command, or nothing.
func TestStartedWritesArePushed(t *testing.T) {
	t.Parallel()
	l0, s := startLUN(t, 0)
	l1, _ := startLUN(t, 1)
	g := &countGate{}
	l0.Gate = g
	b := newBench(t, Options{}, l0, l1)
	c := b.ready(loginOpt{})
	data := bytes.Repeat([]byte{7}, 512)
	w := func(l scsi.LUN, lba uint64) *iscsi.ScsiCommand {
		return c.command(l, scsi.Write(lba, 1, false), data, 0)
	}
	for _, x := range []struct {
		name string
		ps   func() []*iscsi.ScsiCommand
	}{
		{"one", func() []*iscsi.ScsiCommand { return []*iscsi.ScsiCommand{w(0, 1)} }},
		{"one unit", func() []*iscsi.ScsiCommand { return []*iscsi.ScsiCommand{w(0, 1), w(0, 2), w(0, 3)} }},
		{"two units", func() []*iscsi.ScsiCommand { return []*iscsi.ScsiCommand{w(0, 1), w(1, 2), w(0, 3), w(1, 4)} }},
		{"one place", func() []*iscsi.ScsiCommand { return []*iscsi.ScsiCommand{w(0, 5), w(0, 5), w(0, 5)} }},
		{"then test unit ready", func() []*iscsi.ScsiCommand {
			return []*iscsi.ScsiCommand{w(0, 1), w(0, 2), c.command(0, scsi.TestUnitReady(), nil, 0)}
		}},
		{"then a flush", func() []*iscsi.ScsiCommand {
			return []*iscsi.ScsiCommand{w(0, 1), w(1, 2), c.command(1, scsi.SynchronizeCache(0, 0), nil, 0)}
		}},
	} {
		ps := x.ps()
		c.batch(ps, data)
		if got := c.statuses(len(ps)); len(got) != len(ps) {
			t.Errorf("%s: %d of %d commands were answered", x.name, len(got), len(ps))
		}
	}
	// Another goroutine continues reading while the gate holds the write.
	g.set(ErrUnsure, nil)
	c.send(w(0, 1), data)
	time.Sleep(10 * inlineLimit)
	g.set(nil, nil)
	c.statuses(1)
	// There is more input, but the initiator reads no responses.
	conn := b.srv.list()[0].connections()[0]
	var once sync.Once
	told := make(chan struct{})
	crowd := func(n int) {
		conn.out.Lock()
		conn.out.pending += n
		conn.out.Unlock()
	}
	s.set(starterHooks{begun: func() { once.Do(func() { crowd(maxPending + 1) }) }, told: sync.OnceFunc(func() { close(told) })})
	c.batch([]*iscsi.ScsiCommand{w(0, 1), w(0, 2)}, data)
	select {
	case <-told:
	case <-time.After(time.Minute):
		t.Error("a write waits for the initiator to take answers")
	}
	s.set(starterHooks{})
	crowd(-maxPending - 1)
	select {
	case conn.out.room <- struct{}{}:
	default: // a response has already signaled it
	}
	c.statuses(2)
}

// replicating is a starter that also starts flushes, like a volume with replicas.
type replicating struct{ *starter }

func (replicating) StartsReads() bool                    { return false }
func (replicating) Waits() bool                          { return true }
func (replicating) StartRead([]byte, int64, block.Ender) { panic("reads cannot be started") }
func (r replicating) StartFlush(end block.Ender)         { r.StartWrite(nil, 0, 0, end) }

// The flushes and writes of a replicated volume are pushed in large batches, and a flush reports its error.
func TestStartedFlushes(t *testing.T) {
	t.Parallel()
	l, s := startLUN(t, 0)
	l.Device = replicating{s}
	b := newBench(t, Options{}, l)
	c := b.ready(loginOpt{})
	b.keepReader()
	var begun, pushes atomic.Int64
	s.set(starterHooks{begun: func() { begun.Add(1) }, local: func() { pushes.Add(1) }})
	var flushes []*iscsi.ScsiCommand
	for range 2 * mostStarted {
		flushes = append(flushes, c.command(0, scsi.SynchronizeCache(0, 0), nil, 0))
	}
	c.batch(flushes, nil)
	c.statuses(len(flushes))
	if int(begun.Load()) != len(flushes) || pushes.Load() != 1 {
		t.Errorf("%d of %d flushes were started, and pushed %d times", begun.Load(), len(flushes), pushes.Load())
	}
	s.set(starterHooks{err: block.ErrFlushFailed})
	c.do(0, scsi.SynchronizeCache(0, 0), nil, 0).want(t, "a failed flush", scsi.StatusCheckCondition, scsi.MediumError,
		scsi.ASCWriteError)
}

// Writes sent one by one are pushed together if they have already arrived, up to a limit.
func TestStartedOneByOne(t *testing.T) {
	t.Parallel()
	l, s := startLUN(t, 0)
	b := newBench(t, Options{}, l)
	c := b.ready(loginOpt{})
	b.keepReader()
	data := make([]byte, 512)
	for _, x := range []struct{ writes, most int }{{5, 1}, {mostStarted + 1, 2}} {
		var pushes atomic.Int64
		var once sync.Once
		first, sent := make(chan struct{}), make(chan struct{})
		s.set(starterHooks{local: func() { pushes.Add(1) }, begun: func() {
			once.Do(func() {
				close(first)
				<-sent
			})
		}})
		c.send(c.command(0, scsi.Write(100, 1, false), data, 0), data)
		<-first // the reader is busy with the first write
		for i := range x.writes - 1 {
			c.send(c.command(0, scsi.Write(uint64(i), 1, false), data, 0), data)
		}
		close(sent)
		c.statuses(x.writes)
		if n := pushes.Load(); int(n) != x.most {
			t.Errorf("%d writes were pushed %d times, want %d", x.writes, n, x.most)
		}
		s.set(starterHooks{})
	}
}

// askGate admits everything except writes, for which it calls write.
type askGate struct {
	Open
	write func() error
}

func (g *askGate) Enter(_ Incarnation, op Op, _ block.Boot) error {
	if op != OpWrite {
		return nil
	}
	return g.write()
}

// A blocked reader resumes while its replacement is handling a command that is refused. The
// commands that the replacement started earlier are still pushed.
func TestFormerReaderComesBack(t *testing.T) {
	t.Parallel()
	l0, _ := startLUN(t, 0)
	l1, s1 := startLUN(t, 1)
	held := make(chan struct{})
	var reader atomic.Pointer[conn]
	var writes atomic.Int64
	l0.Gate = &askGate{write: func() error {
		<-held
		return nil
	}}
	l1.Gate = &askGate{write: func() error {
		if writes.Add(1) == 1 {
			return nil
		}
		close(held)
		for reader.Load().role.Busy() {
			runtime.Gosched()
		}
		return ErrStandby
	}}
	b := newBench(t, Options{}, l0, l1)
	t.Cleanup(s1.Push) // or the server would wait for it
	c := b.ready(loginOpt{})
	reader.Store(b.srv.list()[0].connections()[0])
	data := make([]byte, 512)
	w := func(l scsi.LUN, lba uint64) *iscsi.ScsiCommand {
		return c.command(l, scsi.Write(lba, 1, false), data, 0)
	}
	c.batch([]*iscsi.ScsiCommand{w(0, 1), w(1, 1), w(1, 2)}, data)
	c.statuses(3)
}

// A volume may get its second replica at any moment. A write that is started during the change is
// still pushed.
func TestStartedWhileModeChanges(t *testing.T) {
	t.Parallel()
	l, s := startLUN(t, 0)
	c := newBench(t, Options{}, l).ready(loginOpt{})
	for n := range int64(4) {
		s.direct.Store(n)
		c.send(c.command(0, scsi.Write(0, 1, false), make([]byte, 512), 0), make([]byte, 512))
		c.statuses(1)
	}
}

// Writes to one unit share one clock reading at the gate, but do not use a reading from before
// another unit's disk stalled.
func TestStartedWritesShareTheTime(t *testing.T) {
	t.Parallel()
	l0, _ := startLUN(t, 0)
	l1, s1 := startLUN(t, 1)
	g := &countGate{}
	l0.Gate = g
	b := newBench(t, Options{}, l0, l1)
	c := b.ready(loginOpt{})
	b.keepReader()
	g.clock.Store(1)
	s1.set(starterHooks{local: func() { g.clock.Store(2) }})
	data := make([]byte, 512)
	c.batch([]*iscsi.ScsiCommand{c.command(1, scsi.Write(0, 1, false), data, 0),
		c.command(0, scsi.Write(0, 1, false), data, 0)}, data)
	c.statuses(2)
	if g.at.Load() != 2 {
		t.Errorf("a write entered at %d, behind a push that ended at 2", g.at.Load())
	}
}

// An asynchronous write ends like any other. Its error is reported, and a lease that expired
// meanwhile resets the session without a status.
func TestStartedWritesFail(t *testing.T) {
	t.Parallel()
	l, s := startLUN(t, 0)
	g := &countGate{}
	l.Gate = g
	b := newBench(t, Options{}, l)
	for _, x := range []struct {
		err    error
		answer bool
	}{{block.ErrMedium, true}, {block.ErrNoSpace, true}, {block.ErrFenced, false}} {
		s.set(starterHooks{})
		c := b.ready(loginOpt{})
		s.set(starterHooks{err: x.err})
		c.send(c.command(0, scsi.Write(0, 1, false), make([]byte, 512), 0), make([]byte, 512))
		var r iscsi.ScsiResponse
		if !x.answer {
			c.gone()
			continue
		}
		if c.must(&r); scsi.Status(r.Status) != scsi.StatusCheckCondition {
			t.Errorf("%v: status %s", x.err, scsi.Status(r.Status))
		}
	}
	s.set(starterHooks{})
	c := b.ready(loginOpt{})
	hold := make(chan struct{})
	s.set(starterHooks{remote: func() { <-hold }})
	c.send(c.command(0, scsi.Write(0, 1, false), make([]byte, 512), 0), make([]byte, 512))
	testwait.Until(t, "the write enters the gate", patience, func() bool { return g.inside.Load() == 1 })
	g.set(nil, ErrReset)
	close(hold)
	c.gone()
	testwait.Until(t, "the gate is empty and no session remains", patience, func() bool {
		return g.inside.Load() == 0 && len(b.srv.Sessions()) == 0
	})
}

// A local backing store that stalls in Push does not block the reader, and an initiator that reads
// no responses does not block the device.
func TestStartedWritesDoNotBlockOthers(t *testing.T) {
	t.Parallel()
	l, s := startLUN(t, 0)
	b := newBench(t, Options{}, l)
	c := b.ready(loginOpt{})
	stall := make(chan struct{})
	s.set(starterHooks{local: func() { <-stall }})
	write := func() {
		c.send(c.command(0, scsi.Write(0, 1, false), make([]byte, 512), 0), make([]byte, 512))
	}
	write()
	c.nop(nil) // answered first
	close(stall)
	c.statuses(1)

	hold, told := make(chan struct{}), make(chan struct{})
	s.set(starterHooks{remote: func() { <-hold }, told: func() { close(told) }})
	write()
	// Fill the sockets completely, as unread responses would.
	conn := b.srv.list()[0].connections()[0]
	full := time.Time{}
	testwait.Until(t, "the socket stays full", patience, func() bool {
		err := conn.tcp.Control(func(fd uintptr) {
			for n := 64 << 10; n > 0; {
				if _, err := unix.SendmsgN(int(fd), make([]byte, n), nil, nil, unix.MSG_DONTWAIT); err != nil {
					n /= 2
				} else {
					full = time.Now()
				}
			}
		})
		return err == nil && time.Since(full) > 50*time.Millisecond
	})
	close(hold)
	select {
	case <-told:
	case <-time.After(time.Minute):
		t.Error("the device waits for an initiator that does not read")
	}
}

// Started writes are pushed even if their connection closes, and the target waits for them before
// it releases the device.
func TestStartedWritesDrain(t *testing.T) {
	t.Parallel()
	l, s := startLUN(t, 0)
	b := newBench(t, Options{}, l)
	c := b.ready(loginOpt{})
	b.keepReader()
	hold := make(chan struct{})
	s.set(starterHooks{remote: func() { <-hold }})
	w := func(lba uint64) *iscsi.ScsiCommand {
		return c.command(0, scsi.Write(lba, 1, false), make([]byte, 512), 0)
	}
	ps := []*iscsi.ScsiCommand{w(0), w(1), w(2)}
	ps[2].EDTL = 0 // that ends the connection
	c.batch(ps, make([]byte, 512))
	c.gone()
	done := make(chan struct{})
	go func() {
		defer close(done)
		b.conf.Targets[0].LUNs = nil
		if err := b.srv.Apply(b.conf); err != nil {
			t.Error(err)
		}
	}()
	select {
	case <-done:
		t.Error("the device may be closed while it writes")
	case <-time.After(100 * time.Millisecond):
	}
	close(hold)
	<-done
}

// tickGate admits everything and counts the calls of Now.
type tickGate struct {
	Open
	asked atomic.Int64
}

func (g *tickGate) Now() block.Boot { return block.Boot(g.asked.Add(1)) }

// Reads are started like writes, and reads that arrive together share one clock reading.
func TestStartedReads(t *testing.T) {
	t.Parallel()
	l := lunOf(t, 0)
	s := fault.Starts(l.Device)
	g := &tickGate{}
	l.Device, l.Gate = s, g
	b := newBench(t, Options{}, l)
	c := b.ready(loginOpt{})
	b.keepReader()
	data := bytes.Repeat([]byte{7}, 512)
	var ps []*iscsi.ScsiCommand
	for i := range 16 {
		ps = append(ps, c.command(0, scsi.Write(uint64(i), 1, false), data, 0))
	}
	c.batch(ps, data)
	c.statuses(len(ps))
	g.asked.Store(0)
	ps = ps[:0]
	for i := range 16 {
		ps = append(ps, c.command(0, scsi.Read(uint64(i), 1), nil, 512))
	}
	c.batch(ps, nil)
	c.statuses(len(ps))
	if n := g.asked.Load(); n > 8 {
		t.Errorf("the clock was read %d times for 16 reads that arrived together", n)
	}
}
