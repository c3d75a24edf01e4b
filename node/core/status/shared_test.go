package status

import (
	"strings"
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
	says := func(state, err string) lease.Seen {
		return lease.Seen{Left: time.Second, Renewed: true,
			Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{{UUID: "u", State: state, Error: err}}}}
	}
	lost := says("failed", "input/output error")
	lost.Volumes[0].Lost = true
	for _, tc := range []struct {
		name    string
		status  members.Status
		worker  string
		n1      lease.Seen
		cause   string // "": there is no problem
		command string
		waits   bool // the advice starts with "wait"
	}{
		{"served", members.Member, "w", says("serving", ""), "", "", false},
		{"its disks are out of reach", members.Member, "w", lost, "input/output error", "clusteradm volume handover db", true},
		{"it fails, and the disks are there", members.Member, "w", says("failed", "flush failed"), "flush failed",
			"clusteradm volume handover db", false},
		{"evicted, and perhaps alive", members.Evicted, "w", lease.Seen{}, "it is served by n1, which is lost",
			"clusteradm fence_manual n1", true},
		{"cut off from targets, and perhaps alive", members.Fenced, "w", lease.Seen{},
			"it is served by n1, which is fenced", "clusteradm fence_manual n1", true},
		{"dead", members.Fenced, "", lease.Seen{}, "it is served by n1, which is fenced", "clusteradm volume status db",
			true},
	} {
		p := View{Leases: map[string]lease.Seen{"n1": tc.n1},
			Members: &members.State{Members: map[string]*members.Record{"n1": {Name: "n1", Status: tc.status}}},
			Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v},
				Workers: map[string]*storage.Worker{"n1": {Incarnation: tc.worker}}}}
		out := volumeProblems(p, &api.Status{Volumes: Volumes(p)})
		if tc.cause == "" {
			if len(out) != 0 {
				t.Errorf("%s: %+v", tc.name, out)
			}
			continue
		}
		if len(out) != 1 || !strings.Contains(out[0].Cause, tc.cause) || out[0].Command != tc.command ||
			strings.HasPrefix(out[0].Action, "wait") != tc.waits {
			t.Errorf("%s: %+v", tc.name, out)
		}
	}
}
