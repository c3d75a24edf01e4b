package status

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Following the advice for a volume on shared disks brings it back. Waiting is enough only if
// another node can take it over.
func TestStatusOfASharedVolume(t *testing.T) {
	t.Parallel()
	v := &storage.Volume{Name: "db", State: storage.Ready, LV: "lv-1", Store: "lvm:vg0/data",
		Config: replica.Config{UUID: "u", Size: 1, Epoch: 3, Primary: "n1", ISR: []string{"n1"}}}
	reporting := func(state, err string) lease.Seen {
		return lease.Seen{Left: time.Second, Renewed: true,
			Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{{UUID: "u", State: state, Error: err}}}}
	}
	lost := reporting("failed", "input/output error")
	lost.Volumes[0].Lost = true
	for _, tc := range []struct {
		name    string
		status  members.Status
		worker  string
		n1      lease.Seen
		command string // "" if there is no problem
	}{
		{"served", members.Member, "w", reporting("serving", ""), ""},
		{"the disks are unreachable", members.Member, "w", lost, "clusteradm volume handover db"},
		{"failing, but the disks are reachable", members.Member, "w", reporting("failed", "flush failed"),
			"clusteradm volume handover db"},
		{"evicted, and perhaps alive", members.Evicted, "w", lease.Seen{}, "clusteradm fence_manual n1"},
		{"fenced by the targets, and perhaps alive", members.Fenced, "w", lease.Seen{}, "clusteradm fence_manual n1"},
		{"dead", members.Fenced, "", lease.Seen{}, "clusteradm volume status db"},
	} {
		p := View{Leases: map[string]lease.Seen{"n1": tc.n1},
			Members: &members.State{Members: map[string]*members.Record{"n1": {Name: "n1", Status: tc.status}}},
			Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v},
				Workers: map[string]*storage.Worker{"n1": {Incarnation: tc.worker}}}}
		var want []wantProblem
		if tc.command != "" {
			want = append(want, faulted(api.ProblemVolumeSharedNotServed, "db", tc.command))
		}
		checkProblems(t, tc.name, volumeProblems(p, &api.Status{Volumes: Volumes(p)}), want...)
	}
}
