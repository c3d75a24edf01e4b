package placement

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const gib = 1 << 30

// model is a cluster whose volumes are completely written, and in which a move completes at once.
type model struct {
	status.View
	names []string
	disks map[string]int64
}

func newModel() *model {
	return &model{disks: map[string]int64{}, View: status.View{
		Members: &members.State{Members: map[string]*members.Record{}}, Drained: map[string]time.Time{},
		Storage: &storage.State{Volumes: map[string]*storage.Volume{}}, NodeLabels: map[string]api.Labels{}}}
}

func (m *model) addNode(disk int64, zone, rack string) {
	name := fmt.Sprint("n", len(m.names)+1)
	m.names, m.disks[name] = append(m.names, name), disk
	m.Members.Members[name] = &members.Record{Name: name, Index: len(m.names), Status: members.Member,
		Roles: members.Roles{Storage: true}}
	m.NodeLabels[name] = api.Labels{api.LabelZone: zone, api.LabelRack: rack}
}

func (m *model) addVolume(size int64, nodes ...string) *storage.Volume {
	name := fmt.Sprint("v", len(m.Storage.Volumes))
	v := &storage.Volume{Name: name, State: storage.Ready,
		Config: replica.Config{UUID: name, Size: size, Primary: nodes[0], ISR: slices.Clone(nodes)}}
	m.Storage.Volumes[name] = v
	return v
}

func (m *model) free(node string) int64 {
	free := m.disks[node]
	for _, v := range m.Storage.Volumes {
		if slices.Contains(v.Config.Members(), node) {
			free -= v.Config.Size
		}
	}
	return free
}

// kill fences a node, and fails its volumes over where another replica is in sync.
func (m *model) kill(node string) {
	m.Members.Members[node].Status = members.Fenced
	for _, v := range m.Storage.Volumes {
		if c := &v.Config; c.InSync(node) && len(c.ISR) > 1 {
			c.ISR = slices.DeleteFunc(c.ISR, func(n string) bool { return n == node })
			c.Others, c.Primary = append(c.Others, replica.Other{Node: node}), c.ISR[0]
		}
	}
}

// planner renews the leases of the running nodes, and returns a planner for the current state.
func (m *model) planner() *Cluster {
	m.Leases = map[string]lease.Seen{}
	for _, name := range m.names {
		if !m.Members.Members[name].Active() {
			continue
		}
		var l lease.Seen
		l.Left, l.Space = time.Second, m.free(name)
		l.Room.Volumes.Size, l.Room.Volumes.Free = m.disks[name], l.Space
		for id, v := range m.Storage.Volumes {
			if v.Config.Primary == name {
				l.Volumes = append(l.Volumes, ipc.VolumeReport{UUID: id, State: "serving"})
			}
		}
		m.Leases[name] = l
	}
	return NewCluster(&m.RelocationInput)
}

// sharing returns how many pairs of the nodes share a zone, and how many share a rack.
func (m *model) sharing(nodes []string) []int {
	pairs := []int{0, 0}
	for i, a := range nodes {
		for _, b := range nodes[:i] {
			x, y := DomainOf(m.NodeLabels[a]), DomainOf(m.NodeLabels[b])
			if x.Zone != "" && x.Zone == y.Zone {
				pairs[0]++
			}
			if x.Rack != "" && x == y {
				pairs[1]++
			}
		}
	}
	return pairs
}

// apply carries out a move, and checks the rules that hold for every kind of move.
func (m *model) apply(t *rapid.T, move api.Move) {
	c := &m.Storage.Volumes[move.UUID].Config
	if move.Kind == api.MovePrimary {
		if !c.InSync(move.To) {
			t.Fatalf("%+v: the new primary has no in-sync replica", move)
		}
		c.Primary = move.To
		return
	}
	switch {
	case slices.Contains(c.Members(), move.To):
		t.Fatalf("%+v: the node already has a replica", move)
	case !slices.Contains(c.Members(), move.From):
		t.Fatalf("%+v: there is no replica to move", move)
	case !m.Members.Members[move.To].Active() || !m.Drained[move.To].IsZero():
		t.Fatalf("%+v: the node is down or drained", move)
	case m.free(move.To) < c.Size:
		t.Fatalf("%+v: the node has only %d bytes free", move, m.free(move.To))
	}
	c.ISR = append(slices.DeleteFunc(c.ISR, func(n string) bool { return n == move.From }), move.To)
	c.Others = slices.DeleteFunc(c.Others, func(o replica.Other) bool { return o.Node == move.From })
	if c.Primary == move.From {
		c.Primary = move.To
	}
}

// randomModel returns a cluster with unequal disks, some of which are nearly full or full.
func randomModel(t *rapid.T) *model {
	m := newModel()
	for range rapid.IntRange(3, 9).Draw(t, "nodes") {
		m.addNode(rapid.SampledFrom([]int64{40, 100, 1000}).Draw(t, "disk")*gib,
			rapid.SampledFrom([]string{"", "a", "b", "c"}).Draw(t, "zone"), rapid.SampledFrom([]string{"", "r1", "r2"}).Draw(t, "rack"))
	}
	for range rapid.IntRange(1, 40).Draw(t, "volumes") {
		size := rapid.Int64Range(1, 16).Draw(t, "size") * gib
		nodes := slices.DeleteFunc(slices.Clone(rapid.Permutation(m.names).Draw(t, "order")),
			func(n string) bool { return m.free(n) < size })
		if len(nodes) > 0 {
			m.addVolume(size, nodes[:min(len(nodes), rapid.IntRange(1, 3).Draw(t, "replicas"))]...)
		}
	}
	return m
}

// A rebalance must converge, and no single move may join failure domains.
func TestRebalanceProperties(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		m := randomModel(t)
		for round := 0; ; round++ {
			plan := m.planner().Rebalance().Moves
			if len(plan) == 0 {
				break
			}
			if round == 20 {
				t.Fatalf("the rebalance does not converge: %+v", plan)
			}
			for _, move := range plan {
				c := &m.Storage.Volumes[move.UUID].Config
				before := m.sharing(c.ISR)
				m.apply(t, move)
				if after := m.sharing(c.ISR); slices.Compare(after, before) > 0 {
					t.Fatalf("%+v: shared zones and racks rose from %v to %v", move, before, after)
				}
			}
			if left := m.planner().Progress(plan); slices.ContainsFunc(left, func(x api.Move) bool { return x.State != api.MoveDone }) {
				t.Fatalf("a completed plan is not done: %+v", left)
			}
		}
		if names := m.planner().SharingDomains(); len(names) > 0 {
			t.Fatalf("status still advises a rebalance for %v", names)
		}
	})
}

// One rebalance must give new nodes their share of the replicas and the primaries.
func TestRebalanceFillsNewNodes(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		m := newModel()
		old, added := rapid.IntRange(3, 6).Draw(t, "old"), rapid.IntRange(1, 3).Draw(t, "added")
		for range old + added {
			m.addNode(1000*gib, "", "")
		}
		volumes, replicas := rapid.IntRange(50, 80).Draw(t, "volumes"), rapid.IntRange(1, 3).Draw(t, "replicas")
		for range volumes {
			m.addVolume(gib, rapid.Permutation(m.names[:old]).Draw(t, "order")[:replicas]...)
		}
		for _, move := range m.planner().Rebalance().Moves {
			m.apply(t, move)
		}
		for _, s := range m.planner().nodes {
			share := float64(volumes) / float64(old+added)
			if float64(s.Bytes/gib) > 1.2*share*float64(replicas) || float64(s.Primaries) > 1.2*share {
				t.Fatalf("%s has %d replicas and %d primaries", s.Node, s.Bytes/gib, s.Primaries)
			}
		}
	})
}

// heal returns the rebuilds after the replicas have been lost for a while, with a delay of an hour.
func (m *model) heal(lostFor time.Duration) (moves, cancel []api.Move) {
	var timer LossTimer
	var start env.Boot
	c := m.planner()
	timer.Observe(c, start, time.Time{})
	return c.Heal(Healing{Timer: &timer, Now: start.Add(lostFor), Delay: time.Hour, Leading: lostFor})
}

// Self-healing and evacuation must move each replica for which a node has free space, and must
// choose the most separate failure domain.
func TestHealAndEvacuateProperties(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		m := randomModel(t)
		node := rapid.SampledFrom(m.names).Draw(t, "node")
		var moves []api.Move
		if rapid.Bool().Draw(t, "dies") {
			m.kill(node)
			early, _ := m.heal(time.Hour - time.Second)
			if slices.ContainsFunc(early, func(x api.Move) bool { return x.To != "" }) {
				t.Fatalf("a rebuild starts before the delay: %+v", early)
			}
			moves, _ = m.heal(time.Hour)
		} else {
			m.Drained[node] = time.Unix(1, 0)
			moves = m.planner().Evacuate(node)
		}
		for _, move := range moves {
			c := &m.Storage.Volumes[move.UUID].Config
			kept := slices.DeleteFunc(slices.Clone(c.ISR), func(n string) bool { return n == node })
			for _, n := range m.names {
				if slices.Contains(c.Members(), n) || m.free(n)-m.disks[n]/20 < c.Size {
					continue
				}
				if move.To == "" ||
					slices.Compare(m.sharing(append(kept, n)), m.sharing(append(kept, move.To))) < 0 {
					t.Fatalf("%+v: %s is the better node", move, n)
				}
			}
			if move.To != "" {
				m.apply(t, move)
			}
		}
		for id, v := range m.Storage.Volumes {
			served := m.Members.Members[v.Config.Primary].Active()
			if served && slices.Contains(v.Config.Members(), node) &&
				!slices.ContainsFunc(moves, func(x api.Move) bool { return x.UUID == id && x.State == api.MoveBlocked }) {
				t.Fatalf("the replica of %s has neither moved nor is it reported as blocked", id)
			}
		}
	})
}

func TestChooseSeparatesZones(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		m, zones := newModel(), map[string]bool{}
		for range rapid.IntRange(3, 9).Draw(t, "nodes") {
			zone := rapid.SampledFrom([]string{"a", "b", "c", "d"}).Draw(t, "zone")
			zones[zone] = true
			m.addNode(rapid.Int64Range(100, 1000).Draw(t, "disk")*gib, zone, "")
		}
		for range 20 {
			nodes, err := Choose(m.planner().nodes, nil, min(len(zones), 3), gib)
			if err != nil || m.sharing(nodes)[0] > 0 {
				t.Fatalf("chose %v, %v", nodes, err)
			}
			m.addVolume(gib, nodes...)
		}
	})
}

func modelOfZones(zones ...string) *model {
	m := newModel()
	for _, zone := range zones {
		m.addNode(100*gib, zone, "")
	}
	return m
}

func TestHealingHoldsBack(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change            func(*model)
		rebuilds, cancels int
	}{
		"one node is down":            {func(*model) {}, 1, 0},
		"the node is drained":         {func(m *model) { m.Drained["n2"] = time.Unix(1, 0) }, 0, 0},
		"most nodes are down":         {func(m *model) { m.kill("n3"); m.kill("n4") }, 0, 0},
		"no in-sync replica is left":  {func(m *model) { m.kill("n1") }, 0, 0},
		"the new replica is lost too": {func(m *model) { m.replaceOnLostNode("n2", "n3") }, 0, 1},
		"the new replica is lost on a drained node": {func(m *model) {
			m.replaceOnLostNode("n2", "n3")
			m.Drained["n3"] = time.Unix(1, 0)
		}, 0, 1},
	} {
		m := modelOfZones("", "", "", "", "")
		m.addVolume(gib, "n1", "n2")
		m.kill("n2")
		c.change(m)
		moves, cancel := m.heal(time.Hour)
		moves = slices.DeleteFunc(moves, func(x api.Move) bool { return x.State != api.MovePending || x.To == "" })
		if len(moves) != c.rebuilds || len(cancel) != c.cancels {
			t.Errorf("%s: rebuilds %+v, cancels %+v", name, moves, cancel)
		}
	}
}

func TestRebalanceSkipsAMoveThatWouldJoinZones(t *testing.T) {
	t.Parallel()
	m := modelOfZones("a", "b", "c")
	plan := []api.Move{replicaMove(m.addVolume(gib, "n1", "n2"), "n2")}
	plan[0].To = "n3"
	for zone, want := range map[string]api.MoveState{"c": api.MovePending, "a": api.MoveSkipped} {
		m.NodeLabels["n3"][api.LabelZone] = zone
		if got := m.planner().Progress(plan)[0]; got.State != want {
			t.Errorf("n3 in zone %s: got %+v, want %s", zone, got, want)
		}
	}
}

func TestRebalanceCostIsLinearInVolumes(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	cost := func(volumes int) int {
		m := modelOfZones("", "", "", "", "", "")
		for range volumes {
			m.addVolume(1<<20, "n1", "n2", "n3")
		}
		c := m.planner()
		c.Rebalance()
		return c.examined
	}
	if few, many := cost(100), cost(2000); many > 40*few {
		t.Errorf("planning examines %d nodes for 100 volumes, and %d for 2000", few, many)
	}
}

// A move must not appear to be running if only an operator can make it finish.
func TestMoveOfAPrimaryToADrainedNodeIsBlocked(t *testing.T) {
	t.Parallel()
	m := modelOfZones("", "", "")
	m.addVolume(gib, "n1", "n2").Replacing = map[string]string{"n1": "n2"}
	for _, want := range []api.MoveState{api.MoveRunning, api.MoveBlocked} {
		if got := m.planner().Evacuate("n1")[0]; got.State != want {
			t.Errorf("drained nodes %v: got %+v, want %s", m.Drained, got, want)
		}
		m.Drained["n2"] = time.Unix(1, 0)
	}
}

func TestRebalanceAvoidsAStoppingNode(t *testing.T) {
	t.Parallel()
	m := modelOfZones("", "")
	m.addVolume(gib, "n1", "n2")
	m.Stopping = map[string]bool{"n2": true}
	plan := []api.Move{{UUID: "v0", Kind: api.MovePrimary, From: "n1", To: "n2"}}
	if got := m.planner().Progress(plan)[0]; got.State != api.MoveBlocked {
		t.Errorf("got %+v, want a blocked move", got)
	}
}

// replaceOnLostNode starts to replace a replica of the volume v0, and kills the new node.
func (m *model) replaceOnLostNode(old, by string) {
	v := m.Storage.Volumes["v0"]
	v.Config.Others = append(v.Config.Others, replica.Other{Node: by, State: core.NewCopy})
	v.Replacing = map[string]string{old: by}
	m.kill(by)
}

func TestLostReplicaOnADrainedNodeIsListed(t *testing.T) {
	t.Parallel()
	m := modelOfZones("", "", "")
	m.addVolume(gib, "n1", "n2")
	m.kill("n2")
	m.Drained["n2"] = time.Unix(1, 0)
	if moves, _ := m.heal(time.Hour); len(moves) != 1 || moves[0].State != api.MoveBlocked {
		t.Errorf("got %+v, want one blocked rebuild", moves)
	}
}

// Evacuating a dead node must also work if the node was receiving a replica.
func TestEvacuationOfAnUnfinishedReplica(t *testing.T) {
	t.Parallel()
	m := modelOfZones("", "", "", "")
	m.addVolume(gib, "n1", "n2")
	m.replaceOnLostNode("n2", "n3")
	m.Drained["n3"] = time.Unix(1, 0)
	if got := m.planner().Evacuate("n3")[0]; got.State != api.MovePending || got.To != "" {
		t.Errorf("got %+v, want a pending move without a new node", got)
	}
	if got := m.planner().Abandoned("n3"); len(got) != 1 || got[0].To != "n3" {
		t.Errorf("got %+v, want to cancel the move to n3", got)
	}
	m.kill("n1")
	m.kill("n2")
	if got := m.planner().Abandoned("n3"); len(got) > 0 {
		t.Errorf("%+v is canceled although the volume is down", got)
	}
}

// A running node whose disk hangs or whose replication port is blocked reports no error. Its
// replicas must be rebuilt, and must not use up the parallel copies of the cluster.
func TestReplicaThatNeverSynchronizesIsLost(t *testing.T) {
	t.Parallel()
	for _, syncing := range []string{"", "n2", "n3"} { // the primary synchronizes one replica at a time
		m := modelOfZones("", "", "", "")
		m.addVolume(gib, "n1").Config.Others = []replica.Other{{Node: "n2"}, {Node: "n3"}}
		var timer LossTimer
		var moves []api.Move
		var c *Cluster
		for since := time.Duration(0); since < 2*time.Hour; since += time.Minute {
			c = m.planner()
			m.Leases["n1"].Volumes[0].Replica = &replica.State{Peers: []replica.Peer{{Node: syncing, Syncing: true}}}
			now := env.Boot(0).Add(since)
			timer.Observe(c, now, time.Time{})
			moves, _ = c.Heal(Healing{Timer: &timer, Now: now, Delay: time.Hour, Leading: since})
		}
		copying, _ := c.Copying()
		rebuilds := len(moves) > 0 && moves[0].To == "n4"
		if stuck := syncing == ""; rebuilds != stuck || (copying == 0) != stuck {
			t.Errorf("%q is syncing: %d copies count, and the rebuilds are %+v", syncing, copying, moves)
		}
	}
}

// A resync that keeps failing holds up no other rebuild, its node gets no new replica, and its replica is
// rebuilt elsewhere although the attempts continue.
func TestFailingResyncIsReplaced(t *testing.T) {
	t.Parallel()
	m := modelOfZones("", "", "", "")
	v := m.addVolume(gib, "n1")
	v.Config.Others = []replica.Other{{Node: "n3"}}
	m.planner()
	m.Leases["n1"].Volumes[0].Replica = &replica.State{Role: core.Serving,
		Peers: []replica.Peer{{Node: "n3", Syncing: true, Failures: core.FailingResync}}}
	c := NewCluster(&m.RelocationInput)
	if copying, _ := c.Copying(); copying != 0 || !c.failing["n3"] {
		t.Errorf("%d copies count, and the failing nodes are %v", copying, c.failing)
	}
	h := Healing{Timer: &LossTimer{}, Delay: time.Minute, Leading: time.Hour}
	for range 4 {
		h.Now, c = h.Now.Add(time.Minute), NewCluster(&m.RelocationInput)
		h.Timer.Observe(c, h.Now, time.Time{})
	}
	if moves, _ := c.Heal(h); len(moves) != 1 || moves[0].From != "n3" || moves[0].To == "" {
		t.Errorf("the rebuilds are %+v", moves)
	}
}

// The plan is one entry of the Raft log, and the leader reads it every second.
func TestRebalancePlanIsLimited(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for name, nodes := range map[string][]string{"replicas": {"n1"}, "primaries": {"n1", "n2"}} {
		m := modelOfZones("", "")
		for range 3000 {
			m.addVolume(1<<20, nodes...)
		}
		plan, volumes := m.planner().Rebalance(), map[string]bool{}
		for _, move := range plan.Moves {
			volumes[move.UUID] = true
		}
		if len(volumes) != maxPlanned || !plan.Partial {
			t.Errorf("%s: the plan moves %d volumes; partial: %v", name, len(volumes), plan.Partial)
		}
	}
}

// An operator may undrain a node that is still booting after a long maintenance.
func TestDelayStartsWhenTheDrainEnds(t *testing.T) {
	t.Parallel()
	m := modelOfZones("", "", "")
	m.addVolume(gib, "n1", "n2")
	m.kill("n2")
	m.Drained["n2"] = time.Unix(1, 0)
	var timer LossTimer
	for minute := range 200 {
		if minute == 121 {
			delete(m.Drained, "n2")
		}
		since := time.Duration(minute) * time.Minute
		c, now := m.planner(), env.Boot(0).Add(since)
		timer.Observe(c, now, time.Time{})
		moves, _ := c.Heal(Healing{Timer: &timer, Now: now, Delay: time.Hour, Leading: since})
		if rebuilds := moves[0].To != ""; rebuilds != (minute >= 180) {
			t.Fatalf("minute %d: got %+v, want a rebuild from minute 180 on", minute, moves)
		}
	}
}

func TestBlockedEvacuationNamesItsCause(t *testing.T) {
	t.Parallel()
	for want, change := range map[string]func(*model){
		"clusteradm volume replica remove v0 n2": func(*model) {},
		"enough free space":                      func(m *model) { m.addNode(gib/2, "", "") },
		"is down or drained":                     func(m *model) { m.addNode(100*gib, "", ""); m.kill("n3") },
	} {
		m := modelOfZones("", "")
		m.addVolume(gib, "n1", "n2")
		change(m)
		if got := m.planner().Evacuate("n2")[0]; got.State != api.MoveBlocked || !strings.Contains(got.Reason, want) {
			t.Errorf("got %+v, want a blocked move with %q", got, want)
		}
	}
}

func TestRebalanceKeepsTheReplicasOfAVolumeThatLostOne(t *testing.T) {
	t.Parallel()
	m := modelOfZones("a", "a", "b")
	v := m.addVolume(gib, "n1", "n2")
	plan := m.planner().Rebalance().Moves
	if len(plan) == 0 {
		t.Fatal("the replicas stay in one zone")
	}
	v.Short = 1
	if got := m.planner().Rebalance(); len(got.Moves) > 0 || got.Excluded != 1 {
		t.Errorf("a new plan is %+v", got)
	}
	if got := m.planner().Progress(plan)[0]; got.State != api.MoveBlocked {
		t.Errorf("the move of an earlier plan is %+v", got)
	}
}
