package drive

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
)

// n2 has a method that only removes its reservation keys, followed by a power switch. Removing the
// keys is enough for an idle node, but it does not stop a service.
func TestOnlyPowerFencesTheOwnerOfAService(t *testing.T) {
	t.Parallel()
	for owns, want := range map[bool]string{false: "keys", true: "power"} {
		c, apply := newState(t)
		node := func(n string) members.NewNode {
			return members.NewNode{Name: n, BootID: "boot-" + n, Format: 2, Roles: members.Roles{Host: true},
				Addresses: members.Addresses{Raft: n + ":1"}}
		}
		zeros := strings.Repeat("0", 64)
		commands := []fsm.Command{
			members.Bootstrap{Cluster: "c", UUID: "00000000-0000-4000-8000-000000000001", Node: node("n1")},
			members.TokenCreate{Now: t0, ID: "t", SHA256: zeros, Expires: t0.Add(time.Hour), Uses: -1,
				Roles: members.Roles{Host: true}},
			members.AddNode{Request: "n2", Now: t0, Token: "t", Proof: zeros, Node: node("n2")},
			members.Admit{Now: t0, Node: "n2", BootID: "boot-n2"},
			settings.Activate{Format: 2},
			fencing.DeviceSet{Device: fencing.Device{Name: "array", Agent: "scsi", Actions: []string{"off", "on"}}},
			fencing.DeviceSet{Device: fencing.Device{Name: "pdu", Agent: "fence_pdu", Actions: []string{"off", "on", "reboot"}}},
			fencing.WaysSet{Ways: fencing.Ways{Node: "n2", Ways: []fencing.Way{
				{Name: "keys", Uses: []fencing.Use{{Device: "array"}}}, {Name: "power", Uses: []fencing.Use{{Device: "pdu"}}}}}},
		}
		if owns {
			script := service.Resource{Type: "script", Name: "db", Params: map[string]string{"path": "/etc/init.d/db"}}
			commands = append(commands,
				service.Define{Request: "db", Spec: service.Spec{Name: "db", Resources: []service.Resource{script}}},
				service.Place{Name: "db", Node: "n2", Incarnation: 1, Now: t0})
		}
		for _, cmd := range append(commands, members.Evict{Now: t0, Node: "n2", Incarnation: 1, BootID: "boot-n2",
			Reason: "silent"}) {
			if r := apply(cmd); r.Err != nil {
				t.Fatalf("%T: %v", cmd, r.Err)
			}
		}

		var l Leader
		var next []Decision
		c.Read(func(v machines.View) {
			next = l.Step(v, Seen{Leader: "n1", Wall: t0, Alive: func(string, uint64, string) bool { return false }})
		})
		if len(next) != 1 || next[0].Act.Start == nil || next[0].Act.Start.Device != want {
			t.Fatalf("n2 owns a service: %v: expected an attempt of method %s, got %+v", owns, want, next)
		}
		if why := next[0].Act.Why; strings.Contains(why, "because it is running service db") != owns {
			t.Errorf("n2 owns a service: %v: status says %q", owns, why)
		}
	}
}
