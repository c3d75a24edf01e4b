package machines_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// TestWhichFenceEndsWorkers checks that a storage worker counts as dead only on evidence that its
// machine was off. A node that has only lost access to storage may still serve reads (SAFETY
// §1.15).
func TestWhichFenceEndsWorkers(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name    string
		actions []string // actions of the device in a successful attempt
		ev      fencing.Evidence
		dead    bool
	}{
		{"an operator", nil, fencing.Evidence{Method: fencing.Manual, Operator: "kim", Reason: "pulled the plug"}, true},
		{"another kernel", nil, fencing.Evidence{Method: fencing.Rejoin, BootID: "boot-new"}, true},
		{"the targets", nil, fencing.Evidence{Method: fencing.Target, Acks: []string{"n1"}}, false},
		{"a power switch", []string{"off", "on", "reboot"}, fencing.Evidence{Method: fencing.Agent}, true},
		{"a switch of the storage network", []string{"off", "on"}, fencing.Evidence{Method: fencing.Agent}, false},
	} {
		l := bootstrapped(t)
		do := func(c fsm.Command) {
			if r := l.apply(c); r.Err != nil {
				t.Fatalf("%s: %T: %v", tc.name, c, r.Err)
			}
		}
		now := epochStart.Add(time.Hour)
		l.join("n2")
		must[storage.Worker](l, storage.WorkerSet{Node: "n2", Incarnation: 1, Control: 1, Seq: 1, Worker: "w"})
		if tc.actions != nil {
			do(fencing.DeviceSet{Device: fencing.Device{Name: "d", Agent: "fence_x", Actions: tc.actions}})
			do(fencing.WaysSet{Ways: fencing.Ways{Node: "n2",
				Ways: []fencing.Way{{Name: "w", Uses: []fencing.Use{{Device: "d", Action: "off"}}}}}})
		}
		do(members.Evict{Now: now, Node: "n2", Incarnation: 1, BootID: "boot-n2", Reason: "lost", By: "n1"})
		var epoch uint64
		l.c.Read(func(v machines.View) { epoch = v.Fencing.OpenFences()[0].Epoch })
		if tc.actions != nil {
			a := must[fencing.Attempt](l, fencing.FenceStart{Request: "r", Now: now, Node: "n2",
				Epoch: epoch, Method: fencing.Agent, Device: "w", Executor: "n1", Deadline: now.Add(time.Minute)})
			do(fencing.FenceEnd{Now: now, Attempt: a.ID, Outcome: fencing.OK})
			tc.ev.Attempt = a.ID
		}
		do(fencing.Fenced{Now: now, Node: "n2", Epoch: epoch, Evidence: tc.ev})
		l.c.Read(func(v machines.View) {
			if w, ok := v.Storage.Worker("n2"); !ok || (w.Incarnation == "") != tc.dead {
				t.Errorf("%s: %+v", tc.name, w)
			}
		})
	}
}
