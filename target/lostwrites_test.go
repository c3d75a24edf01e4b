package target

import (
	"slices"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/scsi"
)

func TestFlushAfterLostWrites(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ lost, scans, fails bool }{
		"a host that has continued": {lost: true, fails: true},
		"a host that has restarted": {lost: true, scans: true},
		"a cache that was empty":    {},
	} {
		l := lunOf(t, 1)
		l.Serving, l.Loss = Serving{Lease: 1, PowerLost: true}, &WriteLoss{}
		if c.lost {
			l.Loss.Begin(nil)
		}
		b := newBench(t, Options{}, l)
		host := b.ready(loginOpt{})
		flush, err := scsi.Build(scsi.OpSynchronizeCache10, scsi.NoSA)
		if err != nil {
			t.Fatal(err)
		}
		if c.scans {
			host.do(1, scsi.InquiryCDB(96), nil, 96).want(t, name, scsi.StatusGood, 0, 0)
		}
		if c.fails {
			host.do(1, flush, nil, 0).want(t, name, scsi.StatusCheckCondition, scsi.HardwareError, scsi.ASCWriteError)
		}
		host.do(1, flush, nil, 0).want(t, name, scsi.StatusGood, 0, 0)
		host = b.ready(loginOpt{isid: [6]byte{0x80, 9, 9, 9}})
		host.do(1, flush, nil, 0).want(t, name+", with a new ISID", scsi.StatusGood, 0, 0)
	}
}

// recoveringGate holds the first flush, and meanwhile learns that writes were lost.
type recoveringGate struct {
	Open
	loss  WriteLoss
	tries atomic.Int32
}

func (g *recoveringGate) Enter(_ Incarnation, op Op, _ Boot) error {
	if op != OpFlush || g.tries.Add(1) > 1 {
		return nil
	}
	g.loss.Begin(nil)
	return ErrUnsure
}

func TestFlushThatWaitsForTheRecoveryFails(t *testing.T) {
	t.Parallel()
	l, gate := lunOf(t, 1), &recoveringGate{}
	l.Gate, l.Loss = gate, &gate.loss
	newBench(t, Options{}, l).ready(loginOpt{}).do(1, scsi.SynchronizeCache(0, 0), nil, 0).
		want(t, "the flush", scsi.StatusCheckCondition, scsi.HardwareError, scsi.ASCWriteError)
}

func TestSettledHosts(t *testing.T) {
	t.Parallel()
	const prefix = "iqn.2026-01.net.host:"
	l := lunOf(t, 1)
	l.Loss = &WriteLoss{}
	l.Loss.Begin([]string{prefix + "earlier"})
	b := newBench(t, Options{}, l)
	read, err := scsi.Build(scsi.OpRead10, scsi.NoSA)
	if err != nil {
		t.Fatal(err)
	}
	for name, commands := range map[string][]scsi.CDB{
		"earlier":   {scsi.SynchronizeCache(0, 0)},
		"restarted": {scsi.InquiryCDB(0), read},
		"listing":   {scsi.InquiryCDB(0)},
		"continued": {read},
	} {
		host := b.ready(loginOpt{name: prefix + name})
		for _, c := range commands {
			host.do(1, c, nil, 0).want(t, name, scsi.StatusGood, 0, 0)
		}
	}
	if got, want := l.Loss.Settled(), []string{prefix + "earlier", prefix + "restarted"}; !slices.Equal(got, want) {
		t.Errorf("the settled hosts are %v, want %v", got, want)
	}
}
