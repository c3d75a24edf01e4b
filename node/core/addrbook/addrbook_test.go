package addrbook

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

func TestWhereANodeMovedTo(t *testing.T) {
	p := localnode.Peer{Name: "n2", API: "10.0.0.2:7420", Raft: "10.0.0.2:7421"}
	for _, c := range []struct{ at, api, raft string }{
		{"10.1.0.2", "10.1.0.2:7420", "10.1.0.2:7421"},
		{"10.1.0.2:8420", "10.1.0.2:8420", "10.1.0.2:7421"},
		{"san2.example", "san2.example:7420", "san2.example:7421"},
		{"fd00::2", "[fd00::2]:7420", "[fd00::2]:7421"},
		{"[fd00::2]:8420", "[fd00::2]:8420", "[fd00::2]:7421"},
		{"", "", ""}, {"10.1.0.2:", "", ""}, {"a b", "", ""}, {"https://x", "", ""},
	} {
		got, err := movedTo(p, c.at)
		if (err != nil) != (c.api == "") || err == nil && got != (localnode.Peer{Name: "n2", API: c.api, Raft: c.raft}) {
			t.Errorf("%q: %+v, %v", c.at, got, err)
		}
	}
}

// However the addresses are reassigned, each node's address reaches the Raft configuration, which
// does not allow duplicates.
func TestNodesSwapAddresses(t *testing.T) {
	addrs := []string{"a:1", "b:1", "c:1", "d:1", "e:1"}
	for seed := range 200 {
		r := rand.New(rand.NewPCG(uint64(seed), 1))
		var servers []raftlog.Server
		want := map[string]string{}
		for i, j := range r.Perm(len(addrs))[:3] {
			id := fmt.Sprint("n", i+1)
			servers, want[id] = append(servers, raftlog.Server{ID: id, Address: addrs[i], Voter: true}), addrs[j]
		}
		set := func(id, to string) {
			for i, s := range servers {
				if s.ID == id {
					servers[i].Address = to
				} else if s.Address == to {
					t.Fatalf("seed %d: %s would stand twice", seed, to)
				}
			}
		}
		for range 10 {
			if s, to, ok := nextAddressToFree(servers, want, "n1"); ok {
				set(s.ID, to)
			}
			for _, s := range servers { // what raftlog.PlanVoters does
				if s.ID != "n1" && s.Address != want[s.ID] &&
					!slices.ContainsFunc(servers, func(o raftlog.Server) bool { return o.Address == want[s.ID] }) {
					set(s.ID, want[s.ID])
					break
				}
			}
		}
		for _, s := range servers {
			if s.Address != want[s.ID] {
				t.Errorf("seed %d: %s stays at %s, it is at %s", seed, s.ID, s.Address, want[s.ID])
			}
		}
	}
}

// TestRenewalClearsAHint covers a node n2 that moved while there was no leader, and moved
// back before the Raft log recorded it. The recorded address never changes, and a leader that kept
// using the hint could not replicate to n2.
func TestRenewalClearsAHint(t *testing.T) {
	t.Parallel()
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2")
	table := lease.NewTable(detect.Default(3*time.Second), clock)
	table.Lead()
	moved := map[string]identity.Hint{"n2": {Was: "n2:1", API: "elsewhere:2", Raft: "elsewhere:1"}}
	m := &Book{Base: h.Base(), ID: identity.Keep(identity.Identity{Node: "n1", Moved: moved}, t.TempDir()),
		Table: table, Raft: h.Raft}
	said := members.Addresses{API: "n2:2", Raft: "n2:1"}
	localnodetest.Must(t, h.Raft, members.SetAddresses{Node: "n2", Addresses: said})
	if at := m.Locate("n2"); at != "elsewhere:1" {
		t.Fatalf("the hint is not used: %s", at)
	}

	m.UpdateRecords(t.Context()) // n2 has not reported an address yet
	if at := m.Locate("n2"); at != "elsewhere:1" {
		t.Errorf("n2 has not said where it is, and is looked for at %s", at)
	}
	m.Table.RecordRenewal(lease.Renewal{Node: "n2", Incarnation: 1, BootID: "b", Addresses: said}, 1, nil)
	m.UpdateRecords(t.Context())
	if at := m.Locate("n2"); at != "n2:1" {
		t.Errorf("n2 renews its lease from n2:1, and is looked for at %s", at)
	}
}

func TestASecondAddressInUseIsNotRemoved(t *testing.T) {
	t.Parallel()
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2")
	for _, n := range []string{"n1", "n2"} {
		localnodetest.Must(t, h.Raft, members.ReportFormat{Node: n, Format: members.FormatWithAlt})
	}
	localnodetest.Must(t, h.Raft, settings.Activate{Format: members.FormatWithAlt})
	m := &Book{Base: h.Base(), ID: identity.Keep(identity.Identity{Node: "n1"}, t.TempDir()),
		Table: lease.NewTable(detect.Default(3*time.Second), clock), Raft: h.Raft}
	m.Table.Lead()
	for _, c := range []struct {
		name, configured, want string
		failed                 []lease.FailedLink
	}{
		{"the address is added", "10.0.2.2", "10.0.2.2", nil},
		{"the first link is dead", "", "10.0.2.2", []lease.FailedLink{{Node: "n1", Faulty: true}}},
		{"another node is down", "", "", []lease.FailedLink{{Node: "n3", Faulty: true}, {Node: "n3", Alt: true, Faulty: true}}},
	} {
		m.Table.RecordRenewal(lease.Renewal{Node: "n2", Incarnation: 1, BootID: "b", FailedLinks: c.failed,
			Addresses: members.Addresses{API: "10.0.1.2:2", Raft: "10.0.1.2:1", Alt: c.configured}}, 1, nil)
		m.UpdateRecords(t.Context())
		if rec, _ := m.Record("n2"); rec.Addresses.Alt != c.want {
			t.Errorf("%s: the second address is %q", c.name, rec.Addresses.Alt)
		}
	}
}
