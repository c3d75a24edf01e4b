package placement

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// TestMovesNeedOnlyTheAllocatedSpace has a volume of 100 GiB whose replica takes 2 GiB, and its snapshots 1 GiB.
func TestMovesNeedOnlyTheAllocatedSpace(t *testing.T) {
	t.Parallel()
	m := newModel()
	for range 3 {
		m.addNode(200*gib, "", "") // moves leave 10 GiB free
	}
	m.addVolume(100*gib, "n1", "n3")
	m.kill("n3")
	m.planner()
	m.Leases["n1"].Volumes[0].Allocated, m.Leases["n1"].Volumes[0].Snapshots = 2*gib, &ipc.SnapshotReport{Used: gib}
	withFree := func(bytes int64) *Cluster {
		l := m.Leases["n2"]
		l.Space = bytes
		m.Leases["n2"] = l
		return NewCluster(&m.RelocationInput)
	}
	waiting := Healing{Timer: &LossTimer{}, Delay: time.Hour}

	problems := withFree(12 * gib).BlockedRebuilds(waiting)
	if len(problems) != 1 || problems[0].Code != api.ProblemClusterRebuildBlocked || !strings.Contains(problems[0].Action, "1 GiB on n2") {
		t.Errorf("the snapshots do not fit: %+v", problems)
	}
	if moves := withFree(12 * gib).Evacuate("n3"); moves[0].State != api.MoveBlocked {
		t.Errorf("the snapshots do not fit: %+v", moves)
	}
	if problems := withFree(13 * gib).BlockedRebuilds(waiting); len(problems) > 0 {
		t.Errorf("the remedy has not worked: %+v", problems)
	}
	healed, _ := withFree(13 * gib).Heal(Healing{Timer: &LossTimer{}})
	for _, move := range append(healed, withFree(13*gib).Evacuate("n3")...) {
		if move.To != "n2" {
			t.Errorf("the replica fits: %+v", move)
		}
	}
}

func TestRebuildWithoutANodeIsReportedAfterTheDelay(t *testing.T) {
	t.Parallel()
	m, _ := modelWithLostNode()
	for _, h := range []Healing{{Delay: time.Hour}, {Off: true}, {}} {
		h.Timer = &LossTimer{}
		problems, due := m.planner().BlockedRebuilds(h), h.Delay == 0 && !h.Off
		if (len(problems) == 1) != due || due && problems[0].Command != "clusteradm node replace n3" {
			t.Errorf("%+v: %+v", h, problems)
		}
	}
}
