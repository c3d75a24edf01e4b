package machines_test

import (
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

func bmc(user string) fencing.Device {
	return fencing.Device{Name: "bmc2", Agent: "fence_ipmilan", Params: map[string]string{"ip": "192.0.2.2", "username": user},
		Sealed: []byte("0123456789012345678901234567"), Key: "0011223344556677",
		Actions: []string{"off", "on", "reboot"}, Timeout: 20 * time.Second}
}

func (l *log) devices() (out []fencing.Device) {
	l.c.Read(func(v machines.View) { out = v.Fencing.Devices() })
	return out
}

// TestFenceDevicesAndMethods checks that devices and methods are updated by compare-and-set, and
// that a method requires its device.
func TestFenceDevicesAndMethods(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	bad := bmc("a")
	bad.Agent = "/bin/sh"
	l.refused(fencing.DeviceSet{Device: bad}, fsm.ErrInvalid, 2)
	bad = bmc("a\naction=off")
	l.refused(fencing.DeviceSet{Device: bad}, fsm.ErrInvalid, 2)
	l.refused(fencing.DeviceSet{Device: bmc("a"), Version: 4}, fsm.ErrNotFound, 3)
	d := must[fencing.Device](l, fencing.DeviceSet{Device: bmc("a")})
	if d.Changed != l.n {
		t.Fatalf("changed at %d, want %d", d.Changed, l.n)
	}
	l.refused(fencing.DeviceSet{Device: bmc("b")}, fsm.ErrExists, 4)
	l.refused(fencing.DeviceSet{Device: bmc("b"), Version: d.Changed + 1}, fsm.ErrConflict, 4)
	d2 := must[fencing.Device](l, fencing.DeviceSet{Device: bmc("b"), Version: d.Changed})
	if got := l.devices(); len(got) != 1 || got[0].Params["username"] != "b" || got[0].Changed != d2.Changed {
		t.Fatalf("devices: %+v", got)
	}
	ways := fencing.Ways{Node: "n2", Ways: []fencing.Way{{Name: "power", Uses: []fencing.Use{{Device: "pdu"}}}}}
	l.refused(fencing.WaysSet{Ways: ways}, fsm.ErrNotFound, 3)
	ways.Ways[0].Uses[0].Device = "bmc2"
	ways.Ways[0].Name = "target"
	l.refused(fencing.WaysSet{Ways: ways}, fsm.ErrInvalid, 2)
	ways.Ways[0].Name = "power"
	w := must[fencing.Ways](l, fencing.WaysSet{Ways: ways})
	l.refused(fencing.DeviceDelete{Name: "bmc2"}, fsm.ErrRefused, 9)
	l.refused(fencing.WaysSet{Ways: ways}, fsm.ErrExists, 4)
	must[fencing.Ways](l, fencing.WaysSet{Ways: fencing.Ways{Node: "n2"}, Version: w.Changed})
	l.c.Read(func(v machines.View) {
		if got := v.Fencing.AllWays(); len(got) != 0 {
			t.Errorf("methods: %+v", got)
		}
	})
	if r := l.apply(fencing.DeviceDelete{Name: "bmc2"}); r.Err != nil {
		t.Fatal(r.Err)
	}
	l.refused(fencing.DeviceDelete{Name: "bmc2"}, fsm.ErrNotFound, 3)
}

// TestCutAcks checks that acks of target-level fencing count only for the fence that is open.
func TestCutAcks(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	l.join("n2")
	e := must[members.Eviction](l, members.Evict{Now: epochStart, Node: "n2", Incarnation: 1, BootID: "boot-n2",
		Reason: "lease lost"})
	cuts := func() (out map[string]string) {
		l.c.Read(func(v machines.View) {
			for _, o := range v.Fencing.OpenFences() {
				out = o.Cuts
			}
		})
		return out
	}
	ack := fencing.CutAck{Victim: "n2", Epoch: e.Epoch - 1, By: "n1", Volumes: []string{"u1"}}
	l.apply(ack)
	if len(cuts()) != 0 {
		t.Fatal("an ack of an older epoch counts")
	}
	ack.Epoch = e.Epoch
	l.apply(ack)
	l.apply(ack)
	ack.Volumes = []string{"u2"}
	l.apply(ack)
	if c := cuts(); len(c) != 2 || c["u1"] != "n1" || c["u2"] != "n1" {
		t.Fatalf("cuts %v", c)
	}
	l.refused(fencing.CutAck{Victim: "n2", Epoch: e.Epoch, By: "n2", Volumes: []string{"u3"}}, fsm.ErrInvalid, 2)
	silent := fencing.Evidence{Method: fencing.Target}
	l.refused(fencing.Fenced{Now: epochStart, Node: "n2", Epoch: e.Epoch, Evidence: silent}, fsm.ErrInvalid, 2)
	silent.Silent, silent.Pending = []string{"u3"}, []string{"u4", "u5"}
	r := must[fencing.Record](l, fencing.Fenced{Now: epochStart, Node: "n2", Epoch: e.Epoch, Evidence: silent})
	if !slices.Equal(r.Evidence.Silent, silent.Silent) {
		t.Errorf("recorded %+v", r.Evidence)
	}
	pending := func() (out []fencing.PendingCut) {
		l.c.Read(func(v machines.View) { out = v.Fencing.PendingCuts() })
		return out
	}
	if p := pending(); len(p) != 2 {
		t.Fatalf("pending %+v", p)
	}
	ack.Volumes, ack.Epoch = []string{"u4"}, e.Epoch-1
	l.apply(ack)
	if p := pending(); len(p) != 2 {
		t.Fatalf("an older ack counts: %+v", p)
	}
	ack.Epoch = e.Epoch
	l.apply(ack)
	if p := pending(); len(p) != 1 || p[0].Volume != "u5" {
		t.Fatalf("pending %+v", p)
	}
	// Now that the node is fenced, its own target may ack the fencing of its own host.
	ack.Volumes, ack.Epoch, ack.By = []string{"u5"}, e.Epoch+3, "n2"
	l.apply(ack)
	if p := pending(); len(p) != 0 {
		t.Fatalf("pending %+v", p)
	}
}

// TestAckThatOvertakesTheFence commits an acknowledgment after the leader has listed its volume as pending.
func TestAckThatOvertakesTheFence(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]int{3: 2, 4: 1} { // a released format must not change
		l := bootstrapped(t)
		l.join("n2")
		l.reports("n1", format)
		l.reports("n2", format)
		must[uint32](l, settings.Activate{Format: format})
		e := must[members.Eviction](l, members.Evict{Now: epochStart, Node: "n2", Incarnation: 1, BootID: "boot-n2", Reason: "off"})
		l.apply(fencing.CutAck{Victim: "n2", Epoch: e.Epoch, By: "n1", Volumes: []string{"acked"}})
		must[fencing.Record](l, fencing.Fenced{Now: epochStart, Node: "n2", Epoch: e.Epoch,
			Evidence: fencing.Evidence{Method: fencing.Manual, Operator: "op", Reason: "reset", Pending: []string{"acked", "other"}}})
		l.c.Read(func(v machines.View) {
			if p := v.Fencing.PendingCuts(); len(p) != want || p[want-1].Volume != "other" {
				t.Errorf("format %d: pending %+v", format, p)
			}
		})
	}
}

// TestHeldOut checks that a node that is held out is not admitted by any route until it is let in
// or removed from the cluster.
func TestHeldOut(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	l.join("n2")
	l.refused(fencing.Hold{Now: epochStart, Node: "n2"}, fsm.ErrInvalid, 2)
	out := fencing.Hold{Now: epochStart, Node: "n2", By: "fence_clusterd on n1", Reason: "pacemaker"}
	for range 2 {
		if r := l.apply(out); r.Err != nil {
			t.Fatal(r.Err)
		}
	}
	e := must[members.Eviction](l, members.Evict{Now: epochStart, Node: "n2", Incarnation: 1, BootID: "boot-n2", Reason: "off"})
	must[fencing.Record](l, fencing.Fenced{Now: epochStart, Node: "n2",
		Epoch: e.Epoch, Evidence: fencing.Evidence{Method: fencing.Manual, Operator: "op", Reason: "reset"}})
	admit := members.Admit{Now: epochStart, Node: "n2", From: 1, BootID: "boot-later"}
	l.refused(admit, fsm.ErrRefused, 9)
	var h []fencing.Record
	l.c.Read(func(v machines.View) { h, _ = v.Fencing.History(0, 0) })
	if i := slices.IndexFunc(h, func(r fencing.Record) bool { return r.Event == fencing.EventHeld }); i < 0 ||
		h[i].Text != "pacemaker" ||
		slices.ContainsFunc(h[i+1:], func(r fencing.Record) bool { return r.Event == fencing.EventHeld }) {
		t.Errorf("history: %+v", h)
	}
	out.In = true
	if r := l.apply(out); r.Err != nil {
		t.Fatal(r.Err)
	}
	if r := must[members.Record](l, admit); r.Incarnation != 2 {
		t.Errorf("%+v", r)
	}
	out.In = false
	l.apply(out)
	e = must[members.Eviction](l, members.Evict{Now: epochStart, Node: "n2", Incarnation: 2, BootID: "boot-later", Reason: "off"})
	must[fencing.Record](l, fencing.Fenced{Now: epochStart, Node: "n2",
		Epoch: e.Epoch, Evidence: fencing.Evidence{Method: fencing.Manual, Operator: "op", Reason: "reset"}})
	if r := l.apply(members.Remove{Node: "n2"}); r.Err != nil {
		t.Fatal(r.Err)
	}
	l.c.Read(func(v machines.View) {
		if h, held := v.Fencing.Held("n2"); held {
			t.Errorf("a removed node is kept out: %+v", h)
		}
	})
}
