package placement

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// replacedDisk returns three nodes with one volume, whose replica on n3 is out of sync.
func replacedDisk() (*model, *storage.Volume) {
	m := newModel()
	for range 3 {
		m.addNode(100*gib, "", "")
	}
	v := m.addVolume(gib, "n1", "n2", "n3")
	v.Copies = slices.Clone(m.names)
	m.kill("n3")
	m.Members.Members["n3"].Status = members.Member
	return m, v
}

// withReports returns a planner for which n1 serves v, and n3 reports r.
func (m *model) withReports(v *storage.Volume, r ipc.VolumeReport) *Cluster {
	m.planner()
	r.UUID = v.Config.UUID
	for node, report := range map[string]ipc.VolumeReport{"n3": r, "n1": {UUID: r.UUID, State: "serving", Replica: &replica.State{}}} {
		l := m.Leases[node]
		l.Volumes = []ipc.VolumeReport{report}
		m.Leases[node] = l
	}
	return NewCluster(&m.RelocationInput)
}

var absentReplica = ipc.VolumeReport{State: "error", Absent: true}

func TestWhenAnAbsentReplicaIsGivenUp(t *testing.T) {
	t.Parallel()
	type scene struct {
		*model
		v      *storage.Volume
		report ipc.VolumeReport
		h      Healing
	}
	for reason, change := range map[string]func(*scene){
		"":                    func(*scene) {},
		noOtherNode:           func(s *scene) { s.report.Absent = false },
		"self-healing is off": func(s *scene) { s.h.Off = true },
		"starts in":           func(s *scene) { s.h.Delay = time.Hour },
		notServed:             func(s *scene) { s.Members.Members["n1"].Status = members.Fenced },
		"is paused":           func(s *scene) { s.ErasurePause = &erasure.Pause{} },
		"more free space":     func(s *scene) { s.disks["n3"] = 2 * gib },
		"last copy of a snapshot": func(s *scene) {
			s.v.Snapshots = []storage.Snapshot{{ID: 1, Name: "s", State: storage.SnapshotReady, Nodes: []string{"n3"}}}
		},
	} {
		s := scene{report: absentReplica, h: Healing{Timer: &LossTimer{}}}
		s.model, s.v = replacedDisk()
		change(&s)
		moves, _ := s.withReports(s.v, s.report).Heal(s.h)
		if len(moves) != 1 || !strings.Contains(moves[0].Reason, reason) ||
			(IsRefill(moves[0]) && moves[0].State == api.MovePending) != (reason == "") {
			t.Errorf("expected the reason %q, but the moves are %+v", reason, moves)
		}
	}
}

func TestAReplacedDiskWaitsForOneDelay(t *testing.T) {
	t.Parallel()
	m, v := replacedDisk()
	h := Healing{Timer: &LossTimer{}, Delay: time.Hour, Leading: time.Hour}
	heal := func(c *Cluster) api.Move {
		h.Timer.Observe(c, h.Now, time.Time{})
		moves, _ := c.Heal(h)
		return moves[0]
	}
	heal(m.withReports(v, absentReplica))
	h.Now = env.Boot(time.Hour)
	if move := heal(m.withReports(v, absentReplica)); !IsRefill(move) {
		t.Fatalf("after the delay: %+v", move)
	}
	v.Config.Others, v.Short, v.Dropped = nil, 1, map[string]uint64{"n3": 2}
	if move := heal(m.planner()); move.State != api.MovePending || move.To != "" {
		t.Errorf("before n3 has confirmed the erasure: %+v", move)
	}
	v.Dropped = nil
	if move := heal(m.planner()); move.To != "n3" {
		t.Errorf("after n3 has confirmed the erasure: %+v", move)
	}
}
