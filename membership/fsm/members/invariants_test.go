package members

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testinvariants"
)

func validState(*testing.T) (*State, invariants.Checker) {
	m := New(nil)
	m.s.Epoch, m.s.View, m.s.LastIndex = 5, 5, 4
	m.s.Members["n1"] = &Record{Name: "n1", Index: 1, Incarnation: 2, Status: Member, InitiatorName: "iqn.a"}
	m.s.Members["n2"] = &Record{Name: "n2", Index: 2, Incarnation: 1, Status: Fenced, EvictEpoch: 4}
	m.s.Removed["n3"] = &Tombstone{Index: 3, Incarnation: 7}
	return m.s, newChecker(m)
}

func TestInvariants(t *testing.T) {
	testinvariants.Detects(t, validState, map[string]func(*State){
		"stored under the name":            func(s *State) { s.Members["n1"].Name = "n2" },
		"both a member and removed":        func(s *State) { s.Removed["n1"] = &Tombstone{} },
		"without an incarnation":           func(s *State) { s.Members["n1"].Incarnation = 0 },
		"eviction epoch 6":                 func(s *State) { s.Members["n2"].EvictEpoch = 6 },
		"eviction epoch 0":                 func(s *State) { s.Members["n2"].EvictEpoch = 0 },
		"the last index is 4":              func(s *State) { s.Members["n1"].Index = 5 },
		"same node index":                  func(s *State) { s.Members["n1"].Index = 3 },
		"same initiator name":              func(s *State) { s.Members["n2"].InitiatorName = "iqn.a" },
		"without a tombstone":              func(s *State) { delete(s.Members, "n2") },
		"incarnation of node n1 decreased": func(s *State) { s.Members["n1"].Incarnation = 1 },
		"incarnation of node n3 decreased": func(s *State) { s.Removed["n3"].Incarnation = 1 },
		"active again":                     func(s *State) { s.Members["n2"].Status = Member },
		"epoch decreased":                  func(s *State) { s.Epoch-- },
		"view decreased":                   func(s *State) { s.View-- },
		"index decreased":                  func(s *State) { s.LastIndex-- },
	})
}
