package target

import (
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

func TestLimiter(t *testing.T) {
	t.Parallel()
	const ms = int64(time.Millisecond)
	r := &limiter{}
	take := func(n, now int64) time.Duration {
		wait := r.wait(now)
		r.charge(r.l.Load(), n, now)
		return wait
	}
	if r.hold(nil, 1<<20) {
		t.Error("a command waits without any limit")
	}
	r.set(Limits{IOPS: 100, Bytes: 1 << 20, Burst: 100 * time.Millisecond})
	for i, x := range []struct{ n, now, wait int64 }{
		{0, 1000 * ms, 0},       // it was idle: ten commands are saved up,
		{1 << 19, 1000 * ms, 0}, // and 100 ms of bytes, of which this one takes five times as much
		{0, 1000 * ms, 400 * ms},
		{0, 1400 * ms, 0},
		{1 << 20, 3000 * ms, 0}, // the saved credit is capped
		{0, 3000 * ms, 900 * ms},
	} {
		if got := int64(take(x.n, x.now)); got != x.wait {
			t.Errorf("%d: waits for %v, want %v", i, time.Duration(got), time.Duration(x.wait))
		}
	}
	r.set(Limits{IOPS: 100}) // from now on
	for i := range 20 {
		if got, want := take(0, 9000*ms), time.Duration(i)*10*time.Millisecond; got != want {
			t.Errorf("command %d of 20 at once waits for %v, want %v", i, got, want)
		}
	}
}

// A volume's limit applies across all sessions and does not slow other volumes. Overlapping
// commands keep their order, and an abort does not wait for the delay to end.
func TestLimits(t *testing.T) {
	t.Parallel()
	l0, l1 := lunOf(t, 0), lunOf(t, 1)
	l0.Limits = Limits{IOPS: 100}
	b := newBench(t, Options{}, l0, l1)
	c, other := b.ready(loginOpt{}), b.ready(loginOpt{name: "iqn.2026-01.test:other"})

	var ps []*iscsi.ScsiCommand
	for i := range 20 {
		ps = append(ps, c.command(0, scsi.Read(uint64(i), 1), nil, 512))
	}
	began := time.Now()
	c.batch(ps, nil)
	if res := other.do(1, scsi.Read(0, 1), nil, 512); res.status != scsi.StatusGood {
		t.Errorf("the neighbour: %+v", res)
	}
	neighbour := time.Since(began)
	c.statuses(len(ps))
	if took := time.Since(began); took < 180*time.Millisecond || neighbour > took {
		t.Errorf("20 commands at 100 a second took %v, one of a neighbour %v", took, neighbour)
	}

	// Each of these writes waits, and the last one counts.
	data := make([]byte, 512)
	ps = ps[:0]
	for range 10 {
		ps = append(ps, c.command(0, scsi.Write(5, 1, false), data, 0))
	}
	for i, p := range ps {
		data[0] = byte(i + 1)
		c.send(p, data)
	}
	c.statuses(len(ps))
	if res := c.do(0, scsi.Read(5, 1), nil, 512); res.data[0] != 10 {
		t.Errorf("block 5 has write %d, not the last one", res.data[0])
	}

	// A reset that waited for these would take hours.
	b.limit(crawl)
	ps = ps[:0]
	for i := range 60 {
		ps = append(ps, c.command(0, scsi.Read(uint64(i), 1), nil, 512))
	}
	c.batch(ps, nil)
	c.tmf(iscsi.FuncLUReset, 0, iscsi.ReservedTag, 0)
	for {
		h, _, err := c.recv()
		if err != nil {
			t.Fatal(err)
		}
		if h.Opcode() == iscsi.OpTaskMgmtResp {
			break
		}
	}
}

// A command that a host aborts and resends is not charged for the aborted attempt.
func TestLimitsOfWhatIsAborted(t *testing.T) {
	t.Parallel()
	l := lunOf(t, 0)
	l.Limits = crawl
	b := newBench(t, Options{}, l)
	c := b.ready(loginOpt{})
	c.do(0, scsi.Read(0, 1), nil, 512).want(t, "the first read", scsi.StatusGood, 0, 0)
	c.held(60)
	c.tmf(iscsi.FuncLUReset, 0, iscsi.ReservedTag, 0)
	c.must(&iscsi.TaskMgmtResponse{})

	// The time of the first read passes. The time of the aborted reads would be hours.
	r := &b.srv.list()[0].tgt.entry(0).lu.limit
	r.mu.Lock()
	r.next[1] -= crawl.costs(512)[1]
	r.mu.Unlock()
	if res := c.do(0, scsi.Read(0, 1), nil, 512); res.status != scsi.StatusCheckCondition {
		t.Errorf("the reset is not reported: %+v", res)
	}
	if res := c.do(0, scsi.Read(0, 1), nil, 512); res.status != scsi.StatusGood {
		t.Errorf("the read that is sent again: %+v", res)
	}
}

// crawl is a limit under which a block takes more than eight minutes.
var crawl = Limits{Bytes: 1}

// limit changes the limits of the first unit.
func (b *bench) limit(l Limits) {
	b.t.Helper()
	b.conf.Targets[0].LUNs[0].Limits = l
	b.apply()
}

// held sends n reads that must wait, and returns their tags once the target has received them.
func (c *client) held(n int) (itts []uint32) {
	c.t.Helper()
	for i := range n {
		p := c.command(0, scsi.Read(uint64(i), 1), nil, 512)
		c.send(p)
		itts = append(itts, p.ITT)
	}
	c.nop(nil)
	return itts
}

// Waiting commands proceed when the limit is removed or raised.
func TestLimitsChangeForWhatWaits(t *testing.T) {
	t.Parallel()
	for name, to := range map[string]Limits{"lifted": {}, "raised": {Bytes: 1 << 20}, "of another kind": {IOPS: 1000}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := lunOf(t, 0)
			l.Limits = crawl
			b := newBench(t, Options{}, l)
			c := b.ready(loginOpt{})
			c.do(0, scsi.Read(0, 1), nil, 512).want(t, "the first read", scsi.StatusGood, 0, 0)
			itts := c.held(8)
			b.limit(to)
			if got := slices.Sorted(slices.Values(c.statuses(len(itts)))); !slices.Equal(got, itts) {
				t.Errorf("%v were answered, want %v", got, itts)
			}
		})
	}
}

// A new limit applies to waiting commands, which keep their order despite later commands and
// aborts. Each of these limits lets one command start.
func TestLimitsChangeInOrder(t *testing.T) {
	t.Parallel()
	l := lunOf(t, 0)
	l.Limits = crawl
	b := newBench(t, Options{}, l)
	c := b.ready(loginOpt{})
	c.do(0, scsi.Read(0, 1), nil, 512).want(t, "the first read", scsi.StatusGood, 0, 0)
	itts := c.held(4)
	c.tmf(iscsi.FuncAbortTask, 0, itts[0], 0)
	var r iscsi.TaskMgmtResponse
	c.must(&r)
	itts = itts[1:]
	for i := range 6 {
		b.limit(Limits{Bytes: int64(2 - i%2)})
		if got := c.statuses(1); got[0] != itts[i] {
			t.Fatalf("change %d lets %#x begin, want %#x", i, got[0], itts[i])
		}
		itts = append(itts, c.held(1)...)
	}
}
