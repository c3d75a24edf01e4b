package lockspace

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testinvariants"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// oneMember is a cluster whose only active member is incarnation 2 of n1.
type oneMember struct{}

func (oneMember) Host(node string) (int, uint64, bool) { return 1, 2, node == "n1" }

func validState(*testing.T) (*State, invariants.Checker) {
	fences := fencing.New()
	fences.Open(20, members.Victim{Node: "n2"})
	m := New(oneMember{}, fences)
	m.s.Last = 6
	m.s.Spaces["a"] = &Space{Name: "a", ID: 1, Seq: 5, Started: 19,
		Nodes: map[string]*Node{"n1": {ID: 1, Incarnation: 2, Joined: 1, Stopped: 5}}}
	return m.s, newChecker(m)
}

func TestInvariants(t *testing.T) {
	testinvariants.Detects(t, validState, map[string]func(*State){
		"the last change is 6": func(s *State) { s.Spaces["a"].Seq = 7 },
		"same ID":              func(s *State) { s.Spaces["b"] = &Space{Name: "b", ID: 1} },
		"incarnation 1 of n1":  func(s *State) { s.Spaces["a"].Nodes["n1"].Incarnation = 1 },
		"incarnation 2 of n2":  func(s *State) { s.Spaces["a"].Nodes["n2"] = s.Spaces["a"].Nodes["n1"] },
		"n1 is ahead":          func(s *State) { s.Spaces["a"].Nodes["n1"].Running = 6 },
		"n1 has rejoined":      func(s *State) { s.Spaces["a"].Gone = []Gone{{Node: "n1"}} },
		"n1 has not stopped":   func(s *State) { s.Spaces["a"].Nodes["n1"].Stopped = 4 },
		"fence of n2 was open": func(s *State) { s.Spaces["a"].Started = 20 },
		"change decreased":     func(s *State) { s.Last-- },
	})
}
