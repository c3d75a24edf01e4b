package fencing

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testinvariants"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

func validState(t *testing.T) (*State, invariants.Checker) {
	m := New()
	nodes := members.New(m)
	m.Connect(nodes)
	install, err := nodes.Restore(1, strings.NewReader(`{"members": {
		"n1": {"name": "n1", "status": "member", "incarnation": 1},
		"n2": {"name": "n2", "status": "evicted", "incarnation": 3, "evict_epoch": 7}}}`))
	if err != nil {
		t.Fatal(err)
	}
	install()
	m.Open(10, members.Victim{Node: "n2", Incarnation: 3, Epoch: 7})
	m.s.LastID, m.s.Attempts[1] = 2, &Attempt{ID: 1, Node: "n2", Executor: "n1"}
	return m.s, newChecker(m)
}

func TestInvariants(t *testing.T) {
	testinvariants.Detects(t, validState, map[string]func(*State){
		"open fence of n1":     func(s *State) { s.Open["n1"] = &Open{Node: "n1", Incarnation: 1} },
		"for incarnation 2":    func(s *State) { s.Open["n2"].Incarnation = 2 },
		"in epoch 6":           func(s *State) { s.Open["n2"].Epoch = 6 },
		"has no open fence":    func(s *State) { delete(s.Open, "n2") },
		"the last ID is 2":     func(s *State) { s.Attempts[3] = &Attempt{ID: 3, Node: "n2"} },
		"fences itself":        func(s *State) { s.Attempts[1].Executor = "n2" },
		"history shrank":       func(s *State) { s.History = nil },
		"sequence number 3":    func(s *State) { s.History = append(s.History, Record{Seq: 3}) },
		"attempt ID decreased": func(s *State) { s.LastID-- },
	})
}
