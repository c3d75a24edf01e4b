package service

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testinvariants"
)

// threeNodes is a cluster in which incarnation 2 of n1 is active, n2 is evicted and n3 is fenced.
type threeNodes struct{}

func (threeNodes) Host(node string) (int, uint64, bool) { return 1, 2, node == "n1" }

func (threeNodes) Standing(node string) string {
	return map[string]string{"n1": "member", "n2": "evicted", "n3": "fenced"}[node]
}

func validState(*testing.T) (*State, invariants.Checker) {
	m := New(threeNodes{})
	m.s.Last = 4
	m.s.Services = map[string]*Service{
		"a": {Spec: Spec{Name: "a"}, Seq: 1, Owner: &Owner{Node: "n1", Incarnation: 2, Seq: 1}},
		"b": {Spec: Spec{Name: "b", Depend: "a"}, Seq: 2, Owner: &Owner{Node: "n2", Incarnation: 1, Seq: 2}},
		"c": {Spec: Spec{Name: "c"}, Seq: 3, Owner: &Owner{Node: "n3", Incarnation: 1, Seq: 3, Fenced: true}},
	}
	return m.s, newChecker(m)
}

func TestInvariants(t *testing.T) {
	testinvariants.Detects(t, validState, map[string]func(*State){
		"above the last number":      func(s *State) { s.Services["a"].Seq = 5 },
		"but the service has 1":      func(s *State) { s.Services["a"].Owner.Seq = 4 },
		"same ownership number":      func(s *State) { s.Services["d"] = &Service{Seq: 1} },
		"incarnation 2 is active":    func(s *State) { s.Services["a"].Owner.Fenced = true },
		"owner n3 has ended":         func(s *State) { s.Services["c"].Owner.Fenced = false },
		"required service a":         func(s *State) { delete(s.Services, "a") },
		"unknown service d":          func(s *State) { s.Sharing.Shares = map[string]nasconf.Share{"x": {Service: "d"}} },
		"ownership number decreased": func(s *State) { s.Last-- },
	})
}
