package target

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// TestThinThreshold checks that reaching the threshold is reported once, to every nexus or only to
// the writer, and again after usage has dropped below it.
func TestThinThreshold(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	t.Parallel()
	for _, single := range []bool{false, true} {
		dev, err := mem.New(8<<20, 512)
		if err != nil {
			t.Fatal(err)
		}
		b := newBench(t, Options{}, lunOn(0, dev))
		c, d := b.ready(loginOpt{name: "iqn.2026-01.net.host:c"}), b.ready(loginOpt{name: "iqn.2026-01.net.host:d"})
		r := c.do(0, scsi.ModeSense10(scsi.ModeInfoExceptions, scsi.SubpageProvisioning, 256), nil, 256)
		m, _, err := scsi.ParseMode(r.data, true)
		if err != nil || len(m.Pages) != 1 || len(m.Pages[0].Body) != thresholdLen {
			t.Fatal(m, err)
		}
		m.HasBlock, m.WriteProtect, m.DPOFUA = false, false, false
		body := m.Pages[0].Body
		body[thresholdAt] |= thresholdEnabled
		if single {
			body[0] |= thresholdSITUA
		}
		binary.BigEndian.PutUint32(body[thresholdCountByte:], 3) // units of 1 MiB
		list := m.Bytes10()
		list[0], list[1] = 0, 0
		sel, err := scsi.Build(scsi.OpModeSelect10, scsi.NoSA, scsi.Arg{ID: scsi.FPF, Value: 1},
			scsi.Arg{ID: scsi.FParamLen, Value: uint64(len(list))})
		if err != nil {
			t.Fatal(err)
		}
		c.do(0, sel, list, 0).want(t, "mode select", scsi.StatusGood, 0, 0)
		d.do(0, scsi.TestUnitReady(), nil, 0).want(t, "changed", scsi.StatusCheckCondition, scsi.UnitAttention,
			scsi.ASCModeChanged)
		told := func(x *client, within time.Duration) bool {
			t.Helper()
			for end := time.Now().Add(within); ; time.Sleep(10 * time.Millisecond) {
				if r := x.do(0, scsi.TestUnitReady(), nil, 0); r.status != scsi.StatusGood {
					r.want(t, "threshold", scsi.StatusCheckCondition, scsi.UnitAttention, scsi.ASCThinThreshold)
					return true
				}
				if time.Now().After(end) {
					return false
				}
			}
		}
		mib := make([]byte, 1<<20)
		write := func(at uint64) {
			t.Helper()
			c.do(0, scsi.Write(at*2048, 2048, false), mib, 0).want(t, "write", scsi.StatusGood, 0, 0)
		}
		write(0)
		write(1)
		if told(c, 1500*time.Millisecond) {
			t.Error("notified below the threshold")
		}
		write(2)
		if !told(c, time.Minute) {
			t.Error("not reported")
		}
		within := time.Minute
		if single {
			within = 100 * time.Millisecond
		}
		if told(d, within) == single {
			t.Errorf("SITUA %v: the other nexus was notified: %v", single, !single)
		}
		write(3)
		if told(c, 1500*time.Millisecond) {
			t.Error("notified twice")
		}
	}
	// A unit that is not thin has no such page.
	var m modeState
	m.init(true, false, false, NewLocal())
	if len(m.sense(scsi.ModeInfoExceptions, scsi.SubpageProvisioning, scsi.ModeCurrent)) != 0 {
		t.Error("a threshold without thin provisioning")
	}
}
