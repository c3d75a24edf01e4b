package placement

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// modelWithLostNode returns three nodes, of which n3 is fenced, and a served volume with a replica on each.
func modelWithLostNode() (*model, *storage.Volume) {
	m := modelOfZones("", "", "")
	v := m.addVolume(gib, "n1", "n2", "n3")
	v.Copies, v.Config.Incarnation = v.Config.Members(), "worker"
	m.kill("n3")
	m.planner()
	return m, v
}

func (m *model) replacementOfN3(giveUp ...string) NodeReplacement {
	return NodeReplacement{Input: &m.RelocationInput, Node: "n3", GiveUp: giveUp, Uses: func(string) storage.Uses { return nil }}
}

func TestReplacementNeedsAFence(t *testing.T) {
	t.Parallel()
	for state, allowed := range map[members.Status]bool{members.Member: false, members.Leaving: false, members.Evicted: false,
		members.Fenced: true} {
		m, v := modelWithLostNode()
		m.Members.Members["n3"].Status = state
		steps, _, err := m.replacementOfN3().Plan()
		_, errAtCommit := m.replacementOfN3().Recheck(v.Config.UUID)
		if (err == nil) != allowed || (errAtCommit == nil) != allowed || allowed && (len(steps) != 1 || steps[0].Delete) {
			t.Errorf("%s: steps %+v, errors %v and %v", state, steps, err, errAtCommit)
		}
	}
}

func TestReplacementGivesUpOnlyNamedData(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(*model, *storage.Volume)
		loss   string
	}{
		"the only replica": {func(_ *model, v *storage.Volume) {
			v.Config.Primary, v.Config.ISR, v.Config.Others = "n3", []string{"n3"}, nil
		}, "v0"},
		"the last copy of a snapshot": {func(_ *model, v *storage.Volume) {
			v.Snapshots = []storage.Snapshot{{ID: 1, Name: "s", State: storage.SnapshotReady, Nodes: []string{"n3"}}}
		}, "v0@s"},
		"the replicas differ": {func(m *model, _ *storage.Volume) {
			m.Leases["n1"].Volumes[0].Replica = &replica.State{Role: "primary", Verify: replica.Verify{State: "done", Open: 4096}}
		}, "v0/n3"},
		"blocks are unverified":   {func(m *model, _ *storage.Volume) { m.Unverified = map[string]struct{}{"v0": {}} }, "v0/n3"},
		"no other replica serves": {func(m *model, _ *storage.Volume) { delete(m.Leases, "n1") }, "v0/n3"},
		"no other replica has copied a lost source": {func(_ *model, v *storage.Volume) {
			v.Origin, v.Filling = &storage.Origin{Volume: "lost"}, []string{"n1", "n2"}
		}, "v0/n3"},
	} {
		m, v := modelWithLostNode()
		c.change(m, v)
		others := slices.DeleteFunc([]string{"v0", "v0@s", "v0/n3"}, func(x string) bool { return x == c.loss })
		_, _, err := m.replacementOfN3(others...).Plan()
		_, errAtCommit := m.replacementOfN3(others...).Recheck("v0")
		for _, err := range []error{err, errAtCommit} {
			if err == nil || api.AsError(err).Next != "clusteradm node replace n3 --give-up "+c.loss {
				t.Errorf("%s: without a confirmation: %v", name, err)
			}
		}
		if steps, _, err := m.replacementOfN3(c.loss).Plan(); err != nil || len(steps) != 1 || steps[0].Delete != (c.loss == "v0") {
			t.Errorf("%s: with a confirmation: %+v, %v", name, steps, err)
		}
	}
}

// The replica on n1 is from before a forced promotion of n3, and has not been resynchronized.
func TestReplacementNamesAnOverruledReplica(t *testing.T) {
	t.Parallel()
	m, v := modelWithLostNode()
	v.Forced = &storage.Forced{Node: "n3", Epoch: 5}
	v.Config.Primary, v.Config.ISR = "n3", []string{"n3"}
	v.Config.Others = []replica.Other{{Node: "n1", State: core.NewCopy, Since: 5}}
	m.Leases["n1"].Volumes[0].Replica = &replica.State{}
	const want = "clusteradm node replace n3 --give-up v0,v0/n1"
	if _, _, err := m.replacementOfN3("v0").Plan(); err == nil || api.AsError(err).Next != want {
		t.Errorf("got %v, want the hint %s", err, want)
	}
	if _, _, err := m.replacementOfN3("v0", "v0/n1").Plan(); err != nil {
		t.Errorf("with a confirmation: %v", err)
	}
}

// No confirmation deletes a volume of which another node may have the data, or which is protected.
func TestReplacementKeepsVolumesThatCanBeSaved(t *testing.T) {
	t.Parallel()
	only := func(v *storage.Volume) { v.Config.Primary, v.Config.ISR, v.Config.Others = "n3", []string{"n3"}, nil }
	for next, change := range map[string]func(*model, *storage.Volume, *NodeReplacement){
		"clusteradm volume status v0": func(m *model, v *storage.Volume, _ *NodeReplacement) {
			v.Config.ISR, v.Config.Others = []string{"n1", "n3"}, nil // both have lost power
			delete(m.Leases, "n1")
		},
		"clusteradm snapshot release v0 s": func(_ *model, v *storage.Volume, _ *NodeReplacement) {
			only(v)
			v.Snapshots = []storage.Snapshot{{ID: 1, Name: "s", State: storage.SnapshotReady, Held: true}}
		},
		"clusteradm fs remove shared": func(_ *model, v *storage.Volume, r *NodeReplacement) {
			only(v)
			r.Uses = func(string) storage.Uses { return storage.Uses{{Kind: storage.UsedByFilesystem, Name: "shared"}} }
		},
	} {
		m, v := modelWithLostNode()
		r := m.replacementOfN3("v0", "v0/n3", "v0@s")
		change(m, v, &r)
		if _, _, err := r.Plan(); err == nil || api.AsError(err).Next != next {
			t.Errorf("got %v, want the hint %s", err, next)
		}
	}
}

func TestRulesOfReplacementAreMissed(t *testing.T) {
	t.Parallel()
	if os.Getenv(testproc.MutationEnv) != "" {
		return
	}
	run := testproc.Mutated(t)
	for rule, test := range map[mutation.Rule]string{mutation.ReplaceNeedsFence: "TestReplacementNeedsAFence",
		mutation.ReplaceConfirmsLosses: "TestReplacementGivesUpOnlyNamedData"} {
		if out, _ := run(string(rule), "^"+test+"$"); !strings.Contains(string(out), "--- FAIL: "+test) {
			t.Errorf("%s is disabled, but %s does not fail:\n%s", rule, test, out)
		}
	}
}

func TestReplicasOfAReplacedNodeAreRebuiltAtOnce(t *testing.T) {
	t.Parallel()
	for _, replacing := range []bool{false, true} {
		m := modelOfZones("", "", "")
		m.addVolume(gib, "n1", "n2").Short = 1
		m.Replacements = status.Replacements{Rebuilding: replacing}
		moves, _ := m.planner().Heal(Healing{Timer: &LossTimer{}, Delay: time.Hour, Off: true})
		if len(moves) != 1 || (moves[0].To == "n3") != replacing {
			t.Errorf("replacing %v: %+v", replacing, moves)
		}
	}
}

// The rebuild waits for the new machine if the only other node is in the zone of another replica.
func TestRebuildWaitsForTheZoneOfAReplacedNode(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		spare, lost string // the zones of n3 and of the replaced node
		minimum     int
		delay       time.Duration
		starting    bool
		waits       bool
	}{
		"the spare node shares a zone":    {spare: "a", lost: "c", delay: time.Hour, waits: true},
		"the new machine is starting":     {spare: "a", lost: "c", delay: time.Hour, starting: true, waits: true},
		"the spare node has its own zone": {spare: "d", lost: "c", delay: time.Hour},
		"the lost node shared a zone too": {spare: "a", lost: "b", delay: time.Hour},
		"writes wait":                     {spare: "a", lost: "c", delay: time.Hour, minimum: 3},
		"the delay has passed":            {spare: "a", lost: "c"},
	} {
		m := modelOfZones("a", "b", c.spare)
		v := m.addVolume(gib, "n1", "n2")
		v.Short, v.Config.MinInSync, m.Replacements.Rebuilding = 1, c.minimum, true
		if c.starting {
			m.addNode(m.disks["n1"], c.lost, "")
		} else {
			m.Replacements.Awaited, m.Replacements.Labels = []string{"n4"}, map[string]api.Labels{"n4": {api.LabelZone: c.lost}}
		}
		m.planner()
		delete(m.Leases, "n4")
		moves, _ := NewCluster(&m.RelocationInput).Heal(Healing{Timer: &LossTimer{}, Delay: c.delay})
		if len(moves) != 1 || (moves[0].To == "") != c.waits || strings.Contains(moves[0].Reason, "waits for n4") != c.waits {
			t.Errorf("%s: %+v", name, moves)
		}
	}
}

// If both nodes of a volume are lost, the hints lead through their replacement, and no command waits.
func TestReplacementOfAllNodesOfAVolume(t *testing.T) {
	t.Parallel()
	m := modelOfZones("", "", "")
	v := m.addVolume(gib, "n2", "n3")
	v.Copies = v.Config.Members()
	m.kill("n2")
	m.kill("n3")
	m.planner()
	r := m.replacementOfN3()
	for _, next := range []string{"n2", "n2 --give-up v0/n2"} {
		if _, waits, err := r.Plan(); err == nil || waits || api.AsError(err).Next != "clusteradm node replace "+next {
			t.Fatalf("got %v (waits: %v), want the hint to replace %s", err, waits, next)
		}
		r.Node = "n2"
	}
	r.GiveUp = []string{"v0/n2"}
	if steps, _, err := r.Plan(); err != nil || len(steps) != 1 || steps[0].Delete {
		t.Errorf("with a confirmation: %+v, %v", steps, err)
	}
}

// A small disk takes no replica whose resync would need the space that is kept for the hosts.
func TestRebuildLeavesTheKeptSpace(t *testing.T) {
	t.Parallel()
	m := modelOfZones("", "")
	v := m.addVolume(gib*92/100, "n1")
	m.disks["n2"] = gib
	if c := m.planner(); c.accepts(c.byName["n2"], v) {
		t.Error("a replica may fill 92% of a disk of 1 GiB")
	}
}
