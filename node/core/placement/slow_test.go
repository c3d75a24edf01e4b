package placement

import (
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// slowDiskOn returns a fault that makes a node report its own disk as slow for every volume.
func slowDiskOn(node string) func(map[string]lease.Seen) {
	return func(l map[string]lease.Seen) {
		for i := range l[node].Volumes {
			l[node].Volumes[i].Replica = &replica.State{SlowDisks: []core.SlowDisk{{Node: node, Latency: time.Second}}}
		}
	}
}

func TestPrimaryLeavesASlowDisk(t *testing.T) {
	t.Parallel()
	all := []string{"n1", "n2", "n3"}
	for name, c := range map[string]struct {
		replicas, paths []string
		pinned          bool
		want            string
	}{
		"to a node that the host reaches": {all, []string{"n1", "n3"}, false, "n3"},
		"the host has no other path":      {all, []string{"n1"}, false, "n1"},
		"the volume is pinned":            {all, all, true, "n1"},
		"two replicas":                    {all[:2], all, false, "n1"},
	} {
		w := newPlannerWorld()
		v := w.add("db", slices.Clone(c.replicas)...)
		if c.pinned {
			v.Config.Preferred, v.Stay = "n1", true
		}
		export(w.state, "iqn.t", v)
		w.use("a", 1, c.paths...)
		w.fault = slowDiskOn("n1")
		if w.run(2 * balanceAfter); v.Config.Primary != c.want || len(w.log) > 2 {
			t.Errorf("%s: the primary is %s after %v, want %s", name, v.Config.Primary, w.log, c.want)
		}
	}
}

func TestBalanceAvoidsASlowDisk(t *testing.T) {
	t.Parallel()
	w := newPlannerWorld()
	for _, id := range []string{"a", "b", "c", "d"} {
		w.add(id, "n1", "n2")
	}
	w.fault = slowDiskOn("n2")
	if w.run(2 * balanceAfter); len(w.log) > 0 {
		t.Errorf("moved to the slow disk: %v", w.log)
	}
}

func TestPrimaryLeavesBadPortals(t *testing.T) {
	t.Parallel()
	all := []string{"n1", "n2", "n3"}
	for name, c := range map[string]struct {
		probers []string
		fault   status.LinkFault
		moves   bool
	}{
		"a black hole":                   {all[1:], status.LinkBlackHole, true},
		"the prober's link may be bad":   {all[1:2], status.LinkBlackHole, false},
		"the hosts may be near the node": {all[1:], status.LinkSlow, false},
	} {
		w := newPlannerWorld()
		v := w.add("db", slices.Clone(all)...)
		export(w.state, "iqn.t", v)
		w.use("a", 1, all...)
		w.fault = func(leases map[string]lease.Seen) {
			own := leases["n1"]
			own.Addresses.ISCSI = []string{"10.0.0.1:3260"}
			leases["n1"] = own
			for _, n := range c.probers {
				l := leases[n]
				l.Reports.Add(status.LinkQualityFeature,
					[]status.BadLink{{Port: lease.Port{Node: "n1", What: "iscsi", Address: "10.0.0.1:3260"}, Fault: c.fault}})
				leases[n] = l
			}
		}
		if w.run(2 * balanceAfter); (v.Config.Primary != "n1") != c.moves || len(w.log) > 2 {
			t.Errorf("%s: the primary is %s after %v", name, v.Config.Primary, w.log)
		}
	}
}
