package target

import (
	"bytes"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// wantStatuses checks the statuses of the next SCSI responses.
func (c *client) wantStatuses(want ...scsi.Status) {
	c.t.Helper()
	for i, status := range want {
		var r iscsi.ScsiResponse
		if c.must(&r); scsi.Status(r.Status) != status {
			c.t.Fatalf("response %d has the status %s, want %s", i+1, scsi.Status(r.Status), status)
		}
	}
}

// setLUNs replaces the LUNs of the target without waiting for their commands.
func (b *bench) setLUNs(luns ...LUN) {
	b.t.Helper()
	b.conf.Targets[0].LUNs = luns
	if _, err := b.srv.Reconfigure(b.conf); err != nil {
		b.t.Fatal(err)
	}
}

// standbyGate admits only the commands that are served from memory.
type standbyGate struct{ Open }

func (standbyGate) Enter(_ Incarnation, op Op, _ Boot) error {
	if op == OpInquire {
		return nil
	}
	return ErrStandby
}

func TestFirstUnitAttentionOfAnIntactUnit(t *testing.T) {
	t.Parallel()
	l := lunOf(t, 0)
	l.Serving.Intact = true
	b := newBench(t, Options{}, l)
	c := b.login(loginOpt{})
	c.do(0, scsi.TestUnitReady(), nil, 0).want(t, "iscsi-ls", scsi.StatusCheckCondition, scsi.UnitAttention, scsi.ASCPowerOn)
	c.do(0, scsi.TestUnitReady(), nil, 0).want(t, "its retry", scsi.StatusGood, 0, 0)
	b.login(loginOpt{name: "iqn.2026-01.net.host:b"}).do(0, scsi.ReadCapacity16CDB(32), nil, 32).want(t, "package multipath",
		scsi.StatusCheckCondition, scsi.UnitAttention, scsi.ASCNexusLoss)
}

func TestLUNOfAnotherServerIsNotReady(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOf(t, 0))
	b.conf.Targets[0].Elsewhere = []scsi.LUN{1}
	b.apply()
	c := b.ready(loginOpt{})
	c.do(1, scsi.TestUnitReady(), nil, 0).want(t, "configured", scsi.StatusCheckCondition, scsi.NotReady, scsi.ASCUnavailable)
	c.do(2, scsi.TestUnitReady(), nil, 0).want(t, "deleted", scsi.StatusCheckCondition, scsi.IllegalRequest, scsi.ASCLUNotSupported)
	if luns := b.srv.Sessions()[0].LUNs; !slices.Contains(luns, 1) || slices.Contains(luns, 2) {
		t.Errorf("the session reports the LUNs %v, want the configured LUN and not the deleted one", luns)
	}
}

func TestSessionSurvivesTheOpeningOfAVolume(t *testing.T) {
	t.Parallel()
	for code, serving := range map[scsi.ASC]Serving{
		scsi.ASCAsymmetricAccessChanged: {Intact: true},
		scsi.ASCPowerOn:                 {Lease: 1, PowerLost: true},
	} {
		closed, open := lunOf(t, 0), lunOf(t, 0)
		closed.Placeholder, closed.Gate, open.Serving = true, standbyGate{}, serving
		b := newBench(t, Options{}, closed)
		c := b.login(loginOpt{})
		c.do(0, scsi.TestUnitReady(), nil, 0).want(t, "login", scsi.StatusCheckCondition, scsi.UnitAttention, scsi.ASCPowerOn)
		b.setLUNs(open)
		c.do(0, scsi.Read(0, 1), nil, 512).want(t, "opened", scsi.StatusCheckCondition, scsi.UnitAttention, code)
		c.do(0, scsi.Read(0, 1), nil, 512).want(t, "read", scsi.StatusGood, 0, 0)
	}
}

func TestCopyFromAStandbyUnitIsAborted(t *testing.T) {
	t.Parallel()
	from, to := lunOf(t, 1), lunOf(t, 0)
	b := newBench(t, Options{}, to)
	c := b.ready(loginOpt{})
	from.Gate = standbyGate{}
	b.setLUNs(to, from)
	c.clearUA(0)
	c.xcopy(0, &scsi.CopyList{CSCDs: []scsi.CSCD{naaOf(from), naaOf(to)},
		Segments: []scsi.CopySegment{{Type: scsi.SegmentBlockBlock, Dest: 1, Blocks: 8}}}).want(t, "copy",
		scsi.StatusCheckCondition, scsi.CopyAborted, scsi.ASCCopyTargetUnreachable)
}

// One of two LUNs is removed while one write hangs in its disk and another write waits for the first.
func TestCommandsOfARemovedLUN(t *testing.T) {
	t.Parallel()
	hung, disk, release := hungLUN(t, 0, fault.Write)
	defer release()
	other := lunOf(t, 1)
	b := newBench(t, Options{}, hung, other)
	c := b.ready(loginOpt{})
	for range 2 {
		c.send(c.command(0, scsi.Write(0, 1, false), fill('1', 1), 0), fill('1', 1))
	}
	c.nop(nil)
	testwait.Until(t, "the command reaches the disk", patience, func() bool { return disk.Hits() == 1 })
	b.setLUNs(other)
	c.gone() // the first write cannot get a response
}

// The commands that another host's request stops get responses, and those that were waiting have no effect.
func TestCommandsThatAnotherHostClears(t *testing.T) {
	t.Parallel()
	for _, f := range []iscsi.TaskFunc{iscsi.FuncClearTaskSet, iscsi.FuncLUReset, iscsi.FuncTargetWarmReset} {
		b, a, c, free, _, _ := setUpConflictingWrites(t)
		incomplete := c.command(0, scsi.Write(2, 1, false), fill('3', 1), 0)
		c.send(incomplete)
		var r2t iscsi.R2T
		c.must(&r2t)
		a.tmf(f, 0, 0xffffffff, 0)
		c.wantStatuses(scsi.StatusBusy)
		free()
		c.wantStatuses(scsi.StatusGood)
		var r iscsi.TaskMgmtResponse
		if a.must(&r); r.Response != iscsi.TaskComplete {
			t.Fatalf("%s: %v", f, r.Response)
		}
		if err := c.burst(incomplete, r2t.TTT, fill('3', 1), 0, 512); err != nil {
			t.Fatal(err)
		}
		c.wantStatuses(scsi.StatusBusy)
		got := make([]byte, 3*512)
		err := b.conf.Targets[0].LUNs[0].Device.ReadAt(t.Context(), got, 0)
		if err != nil || !bytes.Equal(got, slices.Concat(fill('1', 1), fill(0, 2))) {
			t.Errorf("%s: a write that was answered with BUSY has reached the medium (%v)", f, err)
		}
	}
}

func TestChosenNAADesignator(t *testing.T) {
	t.Parallel()
	l := lunOf(t, 0)
	l.Identity.NAA = "\x30\x00\x00\x01\x00\x00\x00\x01"
	c := newBench(t, Options{}, l).ready(loginOpt{})
	cdb, _ := scsi.Build(scsi.OpInquiry, scsi.NoSA, scsi.Arg{ID: scsi.FEVPD, Value: 1},
		scsi.Arg{ID: scsi.FPage, Value: scsi.VPDDeviceID}, scsi.Arg{ID: scsi.FAlloc, Value: 255})
	ids, err := scsi.ParseDeviceID(c.do(0, cdb, nil, 255).data)
	if err != nil || string(ids[0].Value) != l.Identity.NAA {
		t.Fatalf("page 83h has %v (%v)", ids, err)
	}
	c.xcopy(0, &scsi.CopyList{CSCDs: []scsi.CSCD{{Type: scsi.CSCDIdentification, ID: ids[0], BlockSize: 512}},
		Segments: []scsi.CopySegment{{Type: scsi.SegmentBlockBlock, Blocks: 8, DestLBA: 8}}}).want(t, "copy", scsi.StatusGood, 0, 0)
}
