package status

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// viewWithVolumes returns the view of a node that serves n volumes, each under its own target.
func viewWithVolumes(n int) View {
	p := View{Node: "n1", Members: &members.State{Members: map[string]*members.Record{"n1": {Name: "n1", Index: 1,
		Status: members.Member}}},
		Storage: &storage.State{Volumes: map[string]*storage.Volume{}, Targets: map[string]*storage.Target{}}}
	said := lease.Renewal{Node: "n1"}
	for i := range n {
		id, iqn := fmt.Sprintf("u%d", i), fmt.Sprintf("iqn.2026-11.example:t%d", i)
		p.Storage.Volumes[id] = &storage.Volume{Name: fmt.Sprintf("v%d", i), State: storage.Ready,
			Config: replica.Config{UUID: id, Primary: "n1", ISR: []string{"n1"}}}
		p.Storage.Targets[iqn] = &storage.Target{IQN: iqn, TID: i + 1,
			LUNs: map[int]*storage.LUN{1: {Target: iqn, Number: 1, Volume: id}}}
		said.Volumes = append(said.Volumes, ipc.VolumeReport{UUID: id, State: "serving"})
	}
	table := lease.NewTable(detect.Config{TTL: time.Second}, env.Real{})
	table.RecordRenewal(said, 1, nil)
	p.Leases = table.Leases()
	l := p.Leases["n1"]
	l.Left = time.Second
	p.Leases["n1"] = l
	return p
}

// TestSingleObjectCostIsConstant checks that the status of one volume, target or LUN is computed
// without computing the status of all of them.
func TestSingleObjectCostIsConstant(t *testing.T) {
	few, many := viewWithVolumes(10), viewWithVolumes(1000)
	for _, c := range []struct {
		name string
		read func(p View) (string, error)
		want string
	}{
		{"volume", func(p View) (string, error) { v, err := Volume(p, "v7"); return v.LUNs[0], err }, "iqn.2026-11.example:t7/1"},
		{"target", func(p View) (string, error) { a, err := Target(p, "t7"); return a.LUNs[0].Volume, err }, "v7"},
		{"LUN", func(p View) (string, error) { l, err := LUN(p, "iqn.2026-11.example:t7", 1); return l.Volume, err }, "v7"},
		{"nodes", func(p View) (string, error) { return Nodes(p)[0].Name, nil }, "n1"},
	} {
		cost := func(p View) float64 {
			return testing.AllocsPerRun(5, func() {
				if got, err := c.read(p); err != nil || got != c.want {
					t.Errorf("%s: %q, %v", c.name, got, err)
				}
			})
		}
		if a, b := cost(few), cost(many); b > 2*a {
			t.Errorf("%s: %v allocations beside 10 volumes, %v beside 1,000", c.name, a, b)
		}
	}
}

// TestStatusCostIsLinear checks that the cost of status grows linearly with the number of
// volumes, not quadratically.
func TestStatusCostIsLinear(t *testing.T) {
	cost := func(n int) time.Duration {
		p := viewWithVolumes(n)
		return testproc.Cost(t, func() {
			if s := Of(p); len(s.LUNs) != n || s.LUNs[n/2].State != api.HealthDegraded {
				t.Errorf("%d LUNs of %d", len(s.LUNs), n)
			}
		})
	}
	if a, b := cost(200), cost(2000); b > 50*a {
		t.Errorf("status takes %v with 200 volumes and %v with 2,000", a, b)
	}
}
