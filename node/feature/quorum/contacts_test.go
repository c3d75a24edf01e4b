package quorum

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// fence evicts n2 and closes its fence.
func (m *testPartition) fence(t *testing.T) {
	t.Helper()
	rec, _ := m.Record("n2")
	now := time.Now()
	localnodetest.Must(t, m.world.Raft,
		members.Evict{Now: now, Node: "n2", Incarnation: rec.Incarnation, BootID: rec.BootID, Reason: "lost"})
	rec, _ = m.Record("n2")
	localnodetest.Must(t, m.world.Raft, fencing.Fenced{Now: now, Node: "n2", Epoch: rec.EvictEpoch,
		Evidence: fencing.Evidence{Method: fencing.Manual, Operator: "operator", Reason: "off"}})
}

// believesRemoved reports whether n1 trusts the removed node n2, which claims a later history.
func believesRemoved(t *testing.T, signers ...identity.Signer) bool {
	t.Helper()
	m := newTestPartition(t)
	m.fence(t)
	localnodetest.Must(t, m.world.Raft, members.Remove{Node: "n2"})
	m.signers = signers
	m.play(t, map[string]*voters.LogReport{"n2": {Life: 99, Quorate: true}})
	_, believed := m.histories(t.Context(), m.peers)["n2"]
	return believed
}

// A removed node cannot stop the cluster unless it holds the key of the certificate authority.
func TestRemovedNodeIsNotBelieved(t *testing.T) {
	t.Parallel()
	if believesRemoved(t) {
		t.Error("a removed node without the key of the authority is believed")
	}
	voter := identity.Signer{}
	voter.Name = "n2"
	if !believesRemoved(t, voter) {
		t.Error("a removed voter is not believed")
	}
}

// A machine that took the name of a removed node in another history is not treated as the removed
// node.
func TestSuccessorOfARemovedNodeIsBelieved(t *testing.T) {
	t.Parallel()
	m := newTestPartition(t)
	m.fence(t)
	localnodetest.Must(t, m.world.Raft, members.Remove{Node: "n2"})
	if !m.trusted(m.certificate(t, "n2", 3).ID) {
		t.Error("it is not believed")
	}
}

func TestMutation(t *testing.T) {
	t.Parallel()
	if os.Getenv(testproc.MutationEnv) != "" {
		fmt.Println("believed:", believesRemoved(t))
		return
	}
	out, err := testproc.Mutated(t)(string(mutation.HistoriesNeedTrust), "^TestMutation$")
	if err != nil || !strings.Contains(string(out), "believed: true") {
		t.Fatalf("switching off %s changes nothing: %v\n%s", mutation.HistoriesNeedTrust, err, out)
	}
}

// Both nodes of a pair have won at different arbiters, so both are in the same incarnation.
func TestTwoWinnersStop(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, theirs := range [][]string{{"n2"}, {"n1", "n2"}} {
		m := newTestPartition(t)
		m.fence(t)
		ttl := m.Config.Times().TTL
		for range 12 {
			m.clock.Step(ttl / 4)
			m.lease = m.clock.Now().Add(ttl)
			m.compareHistory("n2", voters.LogReport{Life: 7, Quorate: true, Members: theirs})
		}
		// A node that still lists n1 as a member merely has an outdated view.
		if want := !slices.Contains(theirs, "n1"); m.apart.Load() != want {
			t.Errorf("n2 has a quorum with the members %v: n1 has stopped: %v", theirs, m.apart.Load())
		}
	}
}

// A node that is fenced in the log of n1 may have been admitted again in a newer one.
func TestForceAsksFencedNodes(t *testing.T) {
	t.Parallel()
	m := newTestPartition(t)
	m.fence(t)
	m.readOnly = true
	m.play(t, map[string]*voters.LogReport{"n2": {Life: 7, Term: 100, Index: 100}})
	if _, _, err := m.planForce(t.Context()); err == nil || !strings.Contains(err.Error(), "n2 has a newer Raft log") {
		t.Errorf("n2 has the newer log: %v", err)
	}
	m.play(t, map[string]*voters.LogReport{"n2": nil})
	if p, _, err := m.planForce(t.Context()); err != nil || len(p.Lost) > 0 || !slices.Equal(p.Silent, []string{"n2"}) {
		t.Errorf("n2 is off: %+v, %v", p, err)
	}
}
