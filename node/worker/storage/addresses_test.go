package storage

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmpr "github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/target"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// groupBench plans the address of one group on n1, in a cluster of three nodes.
type groupBench struct {
	t     *testing.T
	want  *desired
	gates map[string]*VolumeGate
	gate  string
	now   env.Boot
}

func newGroupBench(t *testing.T) *groupBench {
	want := &desired{node: "n1"}
	want.members.Members = map[string]*members.Record{}
	for i, n := range []string{"n1", "n2", "n3"} {
		want.members.Members[n] = &members.Record{Name: n, Index: i + 1, Status: members.Member,
			Roles: members.Roles{Storage: true}}
	}
	want.storage = fsmstorage.State{Volumes: map[string]*fsmstorage.Volume{},
		Targets:   map[string]*fsmstorage.Target{"t": {LUNs: map[int]*fsmstorage.LUN{}}},
		Addresses: map[string]*fsmstorage.Address{"192.0.2.50": {Port: fsm.FirstAddressPort, Targets: []string{"t"}}}}
	return &groupBench{t: t, want: want, gates: map[string]*VolumeGate{}, gate: "serving", now: env.Boot(time.Hour)}
}

// set exports a volume with replicas on n1 and n2. The volumes are created in the order of their names.
func (b *groupBench) set(id, primary, preferred string, access Access) *fsmstorage.Volume {
	v := &fsmstorage.Volume{State: fsmstorage.Ready, Created: uint64(id[0]),
		Config: replica.Config{Primary: primary, Preferred: preferred, ISR: []string{"n1", "n2"}}}
	b.want.storage.Targets["t"].LUNs[int(id[0])], b.want.storage.Volumes[id] = &fsmstorage.LUN{Volume: id}, v
	b.gates[id] = NewVolumeGate(nil)
	b.gates[id].SetRole(Role{Access: access})
	return v
}

func (b *groupBench) check(when string, keep, take bool, failed ...string) {
	b.t.Helper()
	p := planAddresses(b.want, b.gate, b.now, func(id string) localVolume { return localVolume{gate: b.gates[id]} })[0]
	if p.keep != keep || p.take != take || p.conf.Closed == take || !slices.Equal(p.conf.Failed, failed) {
		b.t.Errorf("%s: %+v, want keep %v, take %v and the failed volumes %v", when, p, keep, take, failed)
	}
}

// TestAddressFollowsItsGroup follows the plans of n1 for a group of three volumes.
func TestAddressFollowsItsGroup(t *testing.T) {
	t.Parallel()
	b := newGroupBench(t)
	set, check := b.set, b.check
	set("a", "n1", "", Serving)
	set("b", "n1", "", Serving)
	check("the group is served", true, true)
	set("c", "n2", "", Standby)
	check("a volume joins the group on another node", true, true)
	set("c", "n1", "", Serving)
	check("the group is united", true, true)
	set("a", "n1", "n2", Serving)
	check("a handover cannot begin", true, true)
	b.gates["a"].Hold(true)
	check("a handover begins", false, false)
	set("a", "n2", "", Standby)
	set("b", "n1", "n2", Serving)
	check("one volume has moved", true, false)
	set("b", "n2", "", Standby)
	set("c", "n2", "", Standby)
	check("the group has moved", false, false)

	set("a", "n1", "", Transition)
	set("b", "n1", "", Transition)
	set("c", "n1", "n2", Transition)
	check("no volume is served", true, false)
	set("a", "n1", "", Serving)
	check("the first volume has recovered", true, true)
	set("c", "n1", "", Standby).State = fsmstorage.Removing
	check("a volume is not expected back", true, true, "c")
	b.gate = "orphaned"
	check("the node has no lease", true, false, "c")
}

func TestNewVolumeDoesNotAttractTheAddress(t *testing.T) {
	t.Parallel()
	b := newGroupBench(t)
	b.set("a", "n2", "", Standby)
	b.check("the group is on n2", false, false)
	b.set("b", "n1", "", Serving)
	b.check("a newer volume joins on n1", false, false)
}

func TestNewVolumeDoesNotCloseTheAddress(t *testing.T) {
	t.Parallel()
	b := newGroupBench(t)
	b.set("a", "n1", "", Serving)
	b.check("the group is served", true, true)
	b.set("b", "n1", "", Transition)
	b.check("a new volume is not open yet", true, true)
	b.set("b", "n1", "", Serving)
	b.check("the new volume is open", true, true)
}

func TestReturningNodeLeavesTheAddressToItsHosts(t *testing.T) {
	t.Parallel()
	b := newGroupBench(t)
	b.set("a", "n1", "", Serving).Config.ISR = []string{"n1"}
	b.set("b", "n2", "", Standby)
	b.set("c", "n1", "", Serving).Config.ISR = []string{"n1"}
	b.check("n1 returns with two unreplicated volumes", false, false)

	b = newGroupBench(t)
	b.set("a", "n1", "", Serving)
	b.set("b", "n2", "", Standby)
	b.check("a new worker finds a split group", true, true)
}

func TestAddressHasThePortsOfAllNodes(t *testing.T) {
	t.Parallel()
	want := newGroupBench(t).want
	for name, portal := range map[string]string{"n1": "192.0.2.1:3261", "n2": "n2.example:3260", "n3": "192.0.2.3:3260"} {
		want.members.Members[name].Addresses.ISCSI = []string{portal}
	}
	var c target.Config
	listenOnOtherPorts(want, netip.MustParseAddr("192.0.2.50"), []netip.AddrPort{netip.MustParseAddrPort("0.0.0.0:3261")}, &c)
	if !slices.Equal(c.Floating, []netip.AddrPort{netip.MustParseAddrPort("192.0.2.50:3260")}) {
		t.Errorf("the added portals are %v", c.Floating)
	}
}

func TestAddressLeavesAnUnreplicatedVolumeBehind(t *testing.T) {
	t.Parallel()
	for _, lost := range []bool{true, false} {
		b := newGroupBench(t)
		b.set("a", "n3", "", Standby)
		b.set("b", "n3", "", Standby).Config.ISR = []string{"n3"}
		b.check("the group is on n3", false, false)
		b.set("a", "n1", "", Serving)
		if lost {
			b.want.members.Members["n3"].Status = members.Fenced
		}
		b.check("only n3 has the volume", true, true)
		b.set("a", "n1", "", Transition)
		b.check("the other volume pauses", true, false)
		b.set("a", "n1", "", Serving)
		b.check("the other volume continues", true, true)
	}
}

// After a move, the old node and the new node can both have a session with the same nexus.
func TestStaleSessionKeepsReserve(t *testing.T) {
	t.Parallel()
	c := newCopy(t)
	nexus := pr.Nexus{ID: nexusOf(1).ID, Port: fsm.FirstAddressPort}
	c.mu.Lock()
	c.index++
	_, err := c.log.Apply(c.index, &fsmpr.Change{Node: "n1", Worker: "successor", Seq: 1, Volume: "v1", Epoch: 1,
		Request: pr.Request{Kind: pr.KindReserve, Nexus: nexus}})
	c.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	c.push()
	c.good(pr.Request{Kind: pr.KindNexusLoss, Nexus: nexus})
	if c.Snapshot().Legacy == nil {
		t.Fatal("the loss of a stale session released the reservation of the new session")
	}

	// As the primary, this worker knows that the other worker's session has left with the address.
	c.cleanUp(t.Context(), &c.wg, func(pr.Nexus) bool { return true })
	c.wg.Wait()
	if c.Snapshot().Legacy != nil {
		t.Fatal("the reservation outlives its session")
	}
	c.good(pr.Request{Kind: pr.KindReserve, Nexus: nexus})
	c.good(pr.Request{Kind: pr.KindNexusLoss, Nexus: nexus})
	if c.Snapshot().Legacy != nil {
		t.Fatal("the loss of the holder's session does not release the reservation")
	}
}
