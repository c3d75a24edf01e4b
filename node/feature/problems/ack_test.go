package problems

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

var now = time.Unix(1e9, 0)

// world is a cluster with one node, one volume and one service, which are all named x.
type world struct {
	problems  []api.Problem
	volume    api.Volume
	node      members.Record
	state     api.NodeState
	service   uint64
	unsettled bool
}

func problem(code api.ProblemCode, kind string, severity api.Health) api.Problem {
	return api.Problem{Severity: severity, Code: code, Kind: kind, Name: "x"}
}

func newWorld(p api.Problem) *world {
	w := &world{problems: []api.Problem{p}, node: members.Record{Index: 1, Incarnation: 1}, state: api.NodeOnline,
		volume: api.Volume{Name: "x", UUID: "u1", Health: api.HealthDegraded, Replicas: []string{"a", "b", "c"},
			ISR: []string{"a", "b"}}}
	if p.Code == api.ProblemVolumeSingleReplica {
		w.volume.Replicas, w.volume.ISR = []string{"a"}, []string{"a"}
	}
	return w
}

func (w *world) snapshot() *Snapshot {
	return index(api.Status{Health: status.HealthOf(w.problems), Problems: w.problems, Volumes: []api.Volume{w.volume},
		Nodes: []api.Node{{Name: "x", State: w.state}}},
		map[string]members.Record{"x": w.node}, map[string]uint64{"x": w.service}, !w.unsettled)
}

func TestWhatAnAcknowledgmentCovers(t *testing.T) {
	t.Parallel()
	var (
		single   = problem(api.ProblemVolumeSingleReplica, "volume", api.HealthDegraded)
		degraded = problem(api.ProblemVolumeDegraded, "volume", api.HealthDegraded)
		damaged  = problem(api.ProblemVolumeChecksumErrors, "volume", api.HealthDegraded)
		down     = problem(api.ProblemVolumeDown, "volume", api.HealthFaulted)
		stopped  = problem(api.ProblemNodeStopped, "node", api.HealthDegraded)
		full     = problem(api.ProblemNodeDataDirFull, "node", api.HealthDegraded)
		worker   = problem(api.ProblemNodeWorkerDown, "node", api.HealthFaulted)
		option   = problem(api.ProblemServiceUnsafeOption, "service", api.HealthDegraded)
	)
	becomes := func(p ...api.Problem) func(*world) { return func(w *world) { w.problems = p } }
	for name, c := range map[string]struct {
		acked  api.Problem
		change func(*world)
		health api.Health
		over   bool
	}{
		"unchanged":          {single, func(*world) {}, api.HealthOK, false},
		"renamed":            {single, func(w *world) { w.volume.Name, w.problems[0].Name = "y", "y" }, api.HealthOK, false},
		"new volume":         {single, func(w *world) { w.volume.UUID = "u2" }, api.HealthDegraded, true},
		"volume down":        {single, becomes(down), api.HealthFaulted, false},
		"volume damaged":     {single, becomes(damaged), api.HealthDegraded, false},
		"volume back":        {down, becomes(degraded), api.HealthDegraded, true},
		"damage repaired":    {damaged, becomes(degraded), api.HealthDegraded, true},
		"more damage":        {damaged, func(w *world) { w.volume.Checksums = &api.Checksums{Damaged: 1} }, api.HealthDegraded, false},
		"another replica":    {degraded, func(w *world) { w.volume.ISR = []string{"a"} }, api.HealthDegraded, false},
		"cleared":            {degraded, becomes(), api.HealthOK, true},
		"new leader":         {degraded, func(w *world) { w.problems, w.unsettled = nil, true }, api.HealthOK, false},
		"higher severity":    {full, func(w *world) { w.problems[0].Severity = api.HealthFaulted }, api.HealthFaulted, false},
		"second worker":      {worker, becomes(worker, worker), api.HealthFaulted, false},
		"node down":          {full, func(w *world) { w.problems, w.state = []api.Problem{stopped}, api.NodeFenced }, api.HealthDegraded, false},
		"node stopped again": {stopped, func(w *world) { w.node.Incarnation++ }, api.HealthDegraded, true},
		"node rebooted":      {full, func(w *world) { w.node.Incarnation++ }, api.HealthOK, false},
		"new node":           {full, func(w *world) { w.node.Index++ }, api.HealthDegraded, true},
		"new service":        {option, func(w *world) { w.service++ }, api.HealthDegraded, true},
	} {
		w := newWorld(c.acked)
		acks, err := newAcks(w.snapshot(), api.ProblemSelector{Code: c.acked.Code, Name: "x"}, api.Acknowledgment{})
		if err != nil {
			t.Fatal(name, err)
		}
		c.change(w)
		s := applyAcks(w.snapshot(), acks, now)
		if over := acks[0].over(w.snapshot(), now); s.Health != c.health || over != c.over {
			t.Errorf("%s: health %s and over %v, want %s and %v", name, s.Health, over, c.health, c.over)
		}
		if got := len(s.AllProblems()); got != len(w.problems) {
			t.Errorf("%s: AllProblems has %d entries, want %d", name, got, len(w.problems))
		}
	}
}

func TestExpiry(t *testing.T) {
	t.Parallel()
	sn := newWorld(problem(api.ProblemVolumeDegraded, "volume", api.HealthDegraded)).snapshot()
	acks, err := newAcks(sn, api.ProblemSelector{Code: api.ProblemVolumeDegraded, All: true}, api.Acknowledgment{Expires: now})
	if err != nil {
		t.Fatal(err)
	}
	if s := applyAcks(sn, acks, now.Add(-time.Second)); s.Health != api.HealthOK || len(s.Acknowledged) != 1 {
		t.Errorf("before the expiry: %+v", s)
	}
	if s := applyAcks(sn, acks, now); s.Health != api.HealthDegraded || !acks[0].over(sn, now) {
		t.Errorf("at the expiry: %+v", s)
	}
}

// Status replaces a problem with another one of the same severity although the object has not
// recovered. A receiver must not be notified that the first problem is resolved.
func TestHiddenProblemIsNotCleared(t *testing.T) {
	t.Parallel()
	const degraded, faulted = api.HealthDegraded, api.HealthFaulted
	for _, c := range []struct {
		kind     string
		severity api.Health
		was, is  api.ProblemCode
		cleared  bool
	}{
		{"node", degraded, api.ProblemNodeVolumeDiskFilling, api.ProblemNodeVolumeDiskFull, false},
		{"node", degraded, api.ProblemNodeVolumeDiskFilling, api.ProblemNodeDataDirFull, false},
		{"node", degraded, api.ProblemNodeDataDirFilling, api.ProblemNodeDataDirFull, false},
		{"node", degraded, api.ProblemNodeVolumeDiskFull, api.ProblemNodeDataDirFull, false},
		{"node", degraded, api.ProblemNodeVolumeDiskFull, api.ProblemNodeVolumeDiskFilling, true},
		{"node", faulted, api.ProblemNodeWorkerError, api.ProblemNodeWorkerDown, false},
		{"credential", degraded, api.ProblemCredentialExpiring, api.ProblemCredentialExpired, false},
		{"volume", degraded, api.ProblemVolumeChecksumErrors, api.ProblemVolumeDegraded, false},
		{"volume", faulted, api.ProblemVolumeDown, api.ProblemVolumeSuspended, false},
		{"service", faulted, api.ProblemServiceFailed, api.ProblemServiceBlocked, false},
	} {
		was := problem(c.was, c.kind, c.severity)
		w := newWorld(problem(c.is, c.kind, c.severity))
		w.volume.Checksums = &api.Checksums{Damaged: 1}
		if sn := w.snapshot(); sn.Cleared(sn.Ref(was), c.severity) != c.cleared {
			t.Errorf("%s has become %s: cleared is %v, want %v", c.was, c.is, !c.cleared, c.cleared)
		}
		w.problems, w.volume.Checksums = nil, nil
		if sn := w.snapshot(); !sn.Cleared(sn.Ref(was), c.severity) {
			t.Errorf("%s is not cleared after the repair", c.was)
		}
	}
}

func TestMovingASingleReplicaKeepsItsAcknowledgment(t *testing.T) {
	t.Parallel()
	for replaces, over := range map[string]bool{"a": false, "": true} {
		w := newWorld(problem(api.ProblemVolumeSingleReplica, "volume", api.HealthDegraded))
		acks, err := newAcks(w.snapshot(), api.ProblemSelector{Code: api.ProblemVolumeSingleReplica, Name: "x"},
			api.Acknowledgment{})
		if err != nil {
			t.Fatal(err)
		}
		w.volume.Replicas, w.volume.Members = []string{"a", "b"}, []api.Replica{{Node: "a"}, {Node: "b", Replaces: replaces}}
		for _, w.problems = range [][]api.Problem{{problem(api.ProblemVolumeDegraded, "volume", api.HealthDegraded)}, nil} {
			if got := acks[0].over(w.snapshot(), now); got != over {
				t.Errorf("the new replica replaces %q, problems %v: over is %v, want %v", replaces, w.problems, got, over)
			}
		}
	}
}
