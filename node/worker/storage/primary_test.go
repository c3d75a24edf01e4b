package storage

import (
	"errors"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target"
)

// newPair returns the reservations of a volume on its primary and on a standby.
func newPair(t *testing.T) (primary, standby *copyOf) {
	primary, standby = newCopy(t), newCopy(t)
	standby.primary = primary.answer
	standby.reservations.gate.SetRole(Role{Access: Standby, Epoch: 1})
	return primary, standby
}

// export serves a device with these reservations, and returns a session.
func (c *copyOf) export(d block.Device) *initiator.Session {
	const iqn = "iqn.2026-11.com.example:t"
	srv, err := target.New(target.Options{NopInterval: -1})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = srv.Close() })
	c.clear = srv.ClearTasks
	at := netip.MustParseAddrPort("127.0.0.1:0")
	err = srv.Apply(target.Config{Targets: []target.Target{{IQN: iqn, TPGT: 1, RelPort: 1, Portals: []netip.AddrPort{at},
		ACL:  target.ACL{Open: true},
		LUNs: []target.LUN{{Volume: c.volume, Device: d, Gate: c.reservations.gate, Reservations: c.reservations}}}}})
	if err != nil {
		c.t.Fatal(err)
	}
	at, _ = srv.Addr(at)
	s, err := initiator.Login(c.t.Context(), at.String(), iqn, initiator.Config{InitiatorName: "iqn.2026-11.com.example:host"})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(s.Cut)
	return s
}

// SAFETY §4.16: a write that is in the primary's disk delays a reset that a standby has received.
func TestResetOnAStandbyDrainsThePrimary(t *testing.T) {
	t.Parallel()
	for _, f := range []iscsi.TaskFunc{iscsi.FuncClearTaskSet, iscsi.FuncLUReset, iscsi.FuncTargetWarmReset} {
		t.Run(f.String(), func(t *testing.T) {
			t.Parallel()
			memory, err := mem.New(1<<20, 512)
			if err != nil {
				t.Fatal(err)
			}
			hold := make(chan struct{})
			disk, release := fault.New(memory, fault.Rule{Ops: fault.Write, Hold: hold}), sync.OnceFunc(func() { close(hold) })
			defer release()
			primary, standby := newPair(t)
			lun, err := primary.export(disk).OpenLUN(t.Context(), 0)
			if err != nil {
				t.Fatal(err)
			}
			other, written, reset := standby.export(memory), make(chan error, 1), make(chan error, 1)
			go func() { written <- lun.WriteAt(t.Context(), make([]byte, 512), 0, 0) }()
			testwait.Until(t, "the write reaches the disk", time.Minute, func() bool { return disk.Hits() > 0 })
			go func() { reset <- other.TaskManagement(t.Context(), f, 0) }()
			select {
			case err := <-reset:
				t.Fatalf("the request has ended with a write in the primary's disk: %v", err)
			case <-time.After(time.Second):
			}
			release()
			if err := errors.Join(<-reset, <-written); err != nil {
				t.Fatal(err)
			}
		})
	}
}

func TestStandbyWaitsForCurrentReservations(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		primary, standby := newPair(t)
		primary.good(outOf(1, scsi.SARegister, 0, 0, 7))
		if standby.Refresh(t.Context()) == nil {
			t.Error("the standby is missing a registration, and reports no error")
		}
		go func() {
			time.Sleep(time.Second)
			standby.set(primary.cur.Load(), 1)
		}()
		if err := standby.Refresh(t.Context()); err != nil || len(standby.Snapshot().Registrations) != 1 {
			t.Errorf("the standby has %+v (%v)", standby.Snapshot(), err)
		}
	})
}

func TestOnlyTheServingNodeConfirms(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		primary, standby := newPair(t)
		primary.reservations.gate.SetRole(Role{Access: Transition, Primary: true})
		if standby.ClearPrimary(t.Context(), scsi.ASCDeviceReset) == nil || standby.Refresh(t.Context()) == nil {
			t.Error("a node that has lost the volume has confirmed a request")
		}
		go func() {
			time.Sleep(time.Second)
			standby.reservations.gate.SetRole(Role{Access: Serving, Primary: true})
		}()
		if err := standby.ClearPrimary(t.Context(), scsi.ASCDeviceReset); err != nil {
			t.Errorf("after a failover to this node: %v", err)
		}
	})
}
