package storage

import (
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmpr "github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// TestAddressFollowsItsGroup follows the plans of n1 for a group of three volumes.
func TestAddressFollowsItsGroup(t *testing.T) {
	t.Parallel()
	want := &desired{node: "n1"}
	want.members.Members = map[string]*members.Record{}
	for i, n := range []string{"n1", "n2"} {
		want.members.Members[n] = &members.Record{Name: n, Index: i + 1, Status: members.Member,
			Roles: members.Roles{Storage: true}}
	}
	luns, gates := map[int]*fsmstorage.LUN{}, map[string]*VolumeGate{}
	want.storage = fsmstorage.State{Volumes: map[string]*fsmstorage.Volume{},
		Targets:   map[string]*fsmstorage.Target{"t": {LUNs: luns}},
		Addresses: map[string]*fsmstorage.Address{"192.0.2.50": {Port: fsm.FirstAddressPort, Targets: []string{"t"}}}}
	set := func(id, primary, preferred string, access Access) {
		luns[int(id[0])] = &fsmstorage.LUN{Volume: id}
		want.storage.Volumes[id] = &fsmstorage.Volume{State: fsmstorage.Ready,
			Config: replica.Config{Primary: primary, Preferred: preferred, ISR: []string{"n1", "n2"}}}
		gates[id] = NewVolumeGate(nil)
		gates[id].SetRole(Role{Access: access})
	}
	var planner addressPlanner
	now := env.Boot(time.Hour)
	check := func(when string, keep, take bool, failed ...string) {
		t.Helper()
		p := planner.plan(want, "serving", now, func(id string) localVolume { return localVolume{gate: gates[id]} })[0]
		if p.keep != keep || p.take != take || p.conf.Closed == take || !slices.Equal(p.conf.Failed, failed) {
			t.Errorf("%s: %+v, want keep %v, take %v and the failed volumes %v", when, p, keep, take, failed)
		}
	}

	set("a", "n1", "", Serving)
	set("b", "n1", "", Serving)
	set("c", "n2", "", Standby)
	check("a volume joins the group on another node", true, true, "c")
	set("c", "n1", "", Serving)
	check("the group is united", true, true)
	set("a", "n1", "n2", Serving)
	check("a handover cannot begin", true, true)
	gates["a"].Hold(true)
	check("a handover begins", false, false)
	set("a", "n2", "", Standby)
	check("one volume has moved", true, false)
	set("b", "n2", "", Standby)
	set("c", "n2", "", Standby)
	check("the group has moved", false, false)

	now = now.Add(time.Hour)
	check("the group stays away", false, false)
	set("a", "n1", "", Serving)
	set("b", "n1", "", Serving)
	set("c", "n1", "", Transition)
	check("a volume recovers", true, false)
	now = now.Add(groupPatience)
	check("a volume does not recover", true, true, "c")
	set("c", "n1", "", Serving)
	check("the volume has recovered", true, true)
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
