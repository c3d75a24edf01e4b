package target

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// A read must get its turn while an EXTENDED COPY runs on a volume with a rate limit.
func TestLimitedCopyLetsOthersIn(t *testing.T) {
	l := lunOf(t, 0)
	f := fault.New(l.Device, fault.Rule{Ops: fault.Write, Delay: time.Microsecond})
	l.Device, l.Limits = f, Limits{Bytes: 4 << 20, Burst: time.Millisecond}
	b := newBench(t, Options{}, l)
	a, c := b.ready(loginOpt{name: "iqn.2026-01.test:a"}), b.ready(loginOpt{name: "iqn.2026-01.test:c"})
	list := &scsi.CopyList{CSCDs: []scsi.CSCD{naaOf(l)}}
	for range 40 { // 256 KiB each: 125 ms at this limit
		list.Segments = append(list.Segments, scsi.CopySegment{Type: scsi.SegmentBlockBlock, Blocks: 512, SrcLBA: 512,
			DestLBA: 1024})
	}
	p := list.Bytes()
	cdb, _ := scsi.Build(scsi.OpExtendedCopy, scsi.SAExtendedCopyLID1, scsi.Arg{ID: scsi.FParamLen, Value: uint64(len(p))})
	got := a.start(cdb, p)
	testwait.Until(t, "the copy reaches the disk", patience, func() bool { return f.Hits() >= 2 })
	c.do(0, scsi.Read(0, 1), nil, 512).want(t, "read", scsi.StatusGood, 0, 0)
	if f.Hits() == 40 {
		t.Error("a read of 512 bytes waited until the whole copy had ended")
	}
	b.limit(Limits{})
	(<-got).want(t, "copy", scsi.StatusGood, 0, 0)
}

// One VERIFY that fails at once must not block a limited volume for the time of its whole range.
func TestFailedVerifyCostsOnlyWhatItRead(t *testing.T) {
	d, err := mem.New(128<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	l := lunOn(0, fault.New(d, fault.Rule{Ops: fault.Read, Err: errors.New("bad block")}))
	l.Limits = Limits{Bytes: 1 << 20, Burst: time.Millisecond}
	b := newBench(t, Options{}, l)
	cdb, _ := scsi.Build(scsi.OpVerify16, scsi.NoSA, scsi.Arg{ID: scsi.FCount, Value: 128 << 11})
	r := b.ready(loginOpt{}).do(0, cdb, nil, 0)
	u := b.srv.list()[0].tgt.entry(0).lu
	u.limit.mu.Lock()
	defer u.limit.mu.Unlock()
	if wait := u.limit.wait(b.srv.now()); wait > 30*time.Second {
		t.Errorf("after a VERIFY that ended with %v, the next command of any host waits %v", r.sense, wait)
	}
}

// A LOGICAL UNIT RESET must not complete while a write of the volume is in the disk.
func TestResetWaitsForAReplacedUnit(t *testing.T) {
	hung, disk, release := hungLUN(t, 0, fault.Write)
	defer release()
	b := newBench(t, Options{}, hung)
	c := b.ready(loginOpt{})
	c.send(c.command(0, scsi.Write(0, 1, false), fill('1', 1), 0), fill('1', 1))
	testwait.Until(t, "the write reaches the disk", patience, func() bool { return disk.Hits() == 1 })
	hung.Removable = true
	b.conf.Targets = slices.Clone(b.conf.Targets)
	b.conf.Targets[0].LUNs = []LUN{hung}
	if _, err := b.srv.Reconfigure(b.conf); err != nil {
		t.Fatal(err)
	}
	c = b.ready(loginOpt{name: "iqn.2026-01.test:other"})
	began := time.Now()
	time.AfterFunc(time.Second, release)
	c.tmf(iscsi.FuncLUReset, 0, 0xffffffff, 0)
	var r iscsi.TaskMgmtResponse
	c.must(&r)
	if time.Since(began) < time.Second {
		t.Errorf("the reset was answered with %v while a write was in the disk", r.Response)
	}
}

// Switching to write-through must flush what was acknowledged before, and must not end sessions.
func TestCacheIsTurnedOffInPlace(t *testing.T) {
	l := lunOf(t, 0)
	f := fault.New(fault.NewPowerCut(l.Device), fault.Rule{Ops: fault.Flush, Delay: time.Microsecond})
	l.Device = f
	b := newBench(t, Options{}, l, lunOf(t, 1))
	c := b.ready(loginOpt{})
	c.do(0, scsi.Write(0, 1, false), fill('1', 1), 0).want(t, "write", scsi.StatusGood, 0, 0)
	before := f.Hits()
	b.conf.Targets = slices.Clone(b.conf.Targets)
	b.conf.Targets[0].LUNs = slices.Clone(b.conf.Targets[0].LUNs)
	b.conf.Targets[0].LUNs[0].NoCache = true
	b.apply()
	if f.Hits() == before {
		t.Error("WCE is 0 now, and the write from before was not flushed")
	}
	c.do(0, scsi.TestUnitReady(), nil, 0).want(t, "the next command", scsi.StatusCheckCondition, scsi.UnitAttention,
		scsi.ASCModeChanged)
}

// A disk that hangs below an EXTENDED COPY must be visible.
func TestOldestOfACopy(t *testing.T) {
	l, disk, release := hungLUN(t, 0, fault.Write)
	defer release()
	b := newBench(t, Options{}, l)
	a, c := b.ready(loginOpt{name: "iqn.2026-01.test:a"}), b.ready(loginOpt{name: "iqn.2026-01.test:c"})
	p := (&scsi.CopyList{CSCDs: []scsi.CSCD{naaOf(l)},
		Segments: []scsi.CopySegment{{Type: scsi.SegmentBlockBlock, Blocks: 8, DestLBA: 8}}}).Bytes()
	cdb, _ := scsi.Build(scsi.OpExtendedCopy, scsi.SAExtendedCopyLID1, scsi.Arg{ID: scsi.FParamLen, Value: uint64(len(p))})
	a.send(a.command(0, cdb, p, 0), p)
	testwait.Until(t, "the write reaches the disk", patience, func() bool { return disk.Hits() == 1 })
	c.send(c.command(0, scsi.Read(8, 1), nil, 512))
	testwait.Until(t, "the read has an age", patience, func() bool { return b.srv.Oldest()[l.Volume] > 0 })
}

// The volumes of one hung disk must leave buffers for a large command of another volume.
func TestSeveralHungVolumes(t *testing.T) {
	const budget, each = 16 << 20, 128 << 10 // as 1 GiB and commands of 8 MiB
	var luns []LUN
	for n := range scsi.LUN(8) {
		l, _, release := hungLUN(t, n, fault.Read)
		defer release()
		luns = append(luns, l)
	}
	b := newBench(t, Options{MaxBuffered: budget}, append(luns, lunOf(t, 8))...)
	for n := range scsi.LUN(8) {
		g := b.ready(loginOpt{name: "iqn.2026-01.test:g" + string(rune('a'+n))})
		for range 70 {
			g.send(g.command(n, scsi.Read(0, each/512), nil, each))
		}
		testwait.Until(t, "the LUN has completed its commands", patience, func() bool {
			return b.srv.Stats().LUNs[n].Commands > 70
		})
	}
	b.ready(loginOpt{name: "iqn.2026-01.test:other"}).do(8, scsi.Read(0, each/512), nil, each).want(t,
		"the only command of a healthy volume", scsi.StatusGood, 0, 0)
}

// WRITE SAME uses up the rate for every byte that it writes, not only for the block that it
// carries.
func TestLimitCountsWriteSame(t *testing.T) {
	l := lunOf(t, 0)
	l.Limits = Limits{Bytes: 1024}
	b := newBench(t, Options{}, l)
	b.ready(loginOpt{}).do(0, scsi.WriteSame(0, 2048, false, false), fill('1', 1), 0).want(t, "WRITE SAME", scsi.StatusGood, 0, 0)
	r := &b.srv.list()[0].tgt.entry(0).lu.limit
	r.mu.Lock()
	defer r.mu.Unlock()
	if wait := r.wait(b.srv.now()); wait < 900*time.Second {
		t.Errorf("after 1 MiB at 1 KiB/s, the next command waits for %v", wait)
	}
}
