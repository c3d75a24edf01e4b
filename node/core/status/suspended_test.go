package status

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// failToOpen makes a node report that it cannot open its replica.
func (p *View) failToOpen(node string) {
	l := p.Leases[node]
	l.Volumes = []ipc.VolumeReport{{UUID: "u", State: "error", Error: "the backing store u.img is missing"}}
	p.Leases[node] = l
}

// One replica cannot be opened although its node is running, because its disk is dead or not
// mounted. The other replica lost power and waits for it. Status must not advise bringing back the
// running node or confirming that it is off. An operator who continues without it must name it.
func TestStatusOfAnUnopenedReplica(t *testing.T) {
	t.Parallel()
	for _, primary := range []string{"a", "b"} {
		p := viewWithReplicas(replica.Config{Epoch: 9, Primary: primary, ISR: []string{"a", "b"}},
			map[string]replica.State{"a": {}, "b": {Suspect: true, Why: "power was lost"}})
		p.Storage.Workers["a"] = &storage.Worker{Incarnation: "w"}
		p.failToOpen("a")
		x := checkVolumeProblem(t, "primary "+primary, p, faulted(api.ProblemVolumeSuspended, "v1",
			"clusteradm volume status v1"))
		if !strings.HasSuffix(x.Action, "clusteradm volume recover v1 --from b --give-up a") ||
			!strings.Contains(x.Cause, "u.img is missing") {
			t.Errorf("the primary is %s: %+v", primary, x)
		}

		a := p.Assess(p.Storage.Volumes["u"])
		if err := a.MayPromote("b", nil); err == nil || !strings.Contains(err.Error(), "--give-up a") {
			t.Errorf("the writes of a would be lost without --give-up a: %v", err)
		}
		if err := a.MayPromote("b", []string{"a"}); err != nil {
			t.Errorf("the command that status suggests is refused: %v", err)
		}
		checkRefusal(t, "promoting the missing disk", a.MayPromote("a", nil), "clusteradm volume status v1")
	}
}

// The only in-sync replica cannot be opened, and the other one is outdated. The state machine lets
// the outdated replica serve only when no process on the first node can.
func TestStatusOfTheLastInSyncReplicaOnADeadDisk(t *testing.T) {
	t.Parallel()
	p := viewWithReplicas(replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a"},
		Others: []replica.Other{{Node: "b", Since: 4}}},
		map[string]replica.State{"a": {}, "b": {Role: core.Standby}})
	p.failToOpen("a")
	x := checkVolumeProblem(t, "", p, faulted(api.ProblemVolumeSuspended, "v1", "clusteradm volume status v1"))
	if !strings.Contains(x.Action, "clusteradm fence_manual a") ||
		!strings.HasSuffix(x.Action, "clusteradm volume recover v1 --from b") {
		t.Errorf("%+v", x)
	}
}

// One replica's disk is dead, another replica's node is away, and the third waits for both.
func TestStatusOfThreeFaults(t *testing.T) {
	t.Parallel()
	p := viewWithReplicas(replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a", "b", "c"}},
		map[string]replica.State{"a": {}, "b": {Suspect: true, Why: "power was lost"}})
	p.failToOpen("a")
	x := checkVolumeProblem(t, "", p, faulted(api.ProblemVolumeSuspended, "v1", "clusteradm volume status v1"))
	if !strings.HasSuffix(x.Action, "clusteradm volume recover v1 --from b --give-up a") {
		t.Errorf("%+v", x)
	}
}

// A replica that can serve takes over, even if the disk of the replica before it in the list is
// dead.
func TestStatusNamesTheNextPrimary(t *testing.T) {
	t.Parallel()
	p := viewWithReplicas(replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a", "b", "c"}},
		map[string]replica.State{"b": {}, "c": {Role: core.Standby}})
	p.failToOpen("b")
	if next := Volumes(p)[0].Next; next != "c" {
		t.Errorf("the next primary is %q, want c", next)
	}
	checkVolumeProblem(t, "", p, faulted(api.ProblemVolumeFailingOver, "v1", "clusteradm volume status v1"))
}

// No other replica takes over from a primary that compares the replicas after a crash.
func TestStatusOfAPrimaryThatCompares(t *testing.T) {
	t.Parallel()
	p := viewWithReplicas(replica.Config{Epoch: 9, Primary: "a", ISR: []string{"a", "b"}},
		map[string]replica.State{"a": {Role: core.Promoting, Why: "reconciling the replicas"}, "b": {Role: core.Standby}})
	p.reportOf("a", Volumes(p)[0].UUID).State = "opening"
	checkVolumeProblem(t, "", p, faulted(api.ProblemVolumeFailingOver, "v1", "clusteradm volume status v1"))
}
