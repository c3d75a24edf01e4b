package machines

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// services is a sub-machine with per-node state that no other sub-machine knows about.
type services struct {
	heard []fsm.NodeEvent
	runs  map[string]bool
}

func (s *services) NodeChanged(_ uint64, e fsm.NodeEvent) { s.heard = append(s.heard, e) }

func (s *services) NodeUse(node string, _ fsm.NodeStep) (why, next string) {
	if s.runs[node] {
		return "services run there", "move them first"
	}
	return "", ""
}

// script applies commands directly to individual sub-machines, in the form that the FSM passes.
type script struct {
	t     *testing.T
	now   time.Time
	index uint64
}

func newScript(t *testing.T) *script { return &script{t: t, now: time.Unix(1e9, 0)} }

func (s *script) do(m fsm.Machine, c fsm.Command) error {
	s.index++
	p := reflect.New(reflect.TypeOf(c))
	p.Elem().Set(reflect.ValueOf(c))
	_, err := m.Apply(s.index, p.Interface())
	return err
}

func (s *script) must(m fsm.Machine, c fsm.Command) {
	s.t.Helper()
	if err := s.do(m, c); err != nil {
		s.t.Fatalf("%T: %v", c, err)
	}
}

func (s *script) refused(m fsm.Machine, c fsm.Command, why string) {
	s.t.Helper()
	if err := s.do(m, c); err == nil || !strings.Contains(err.Error(), why) {
		s.t.Errorf("%T: %v, want %q", c, err, why)
	}
}

// twoNodes creates a cluster of n1 and n2, both with the host role.
func (s *script) twoNodes(me *members.Machine) {
	s.t.Helper()
	sum := strings.Repeat("ab", 32)
	node := func(n string) members.NewNode {
		return members.NewNode{Name: n, BootID: "b", Format: 1, InitiatorName: "iqn.2026-01.test:" + n,
			Roles:     members.Roles{Host: true},
			Addresses: members.Addresses{Raft: n + ":1"}}
	}
	s.must(me, members.Bootstrap{Cluster: "c", UUID: "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10", Node: node("n1")})
	s.must(me, members.TokenCreate{Now: s.now, ID: "t", SHA256: sum, Expires: s.now.Add(time.Hour), Uses: -1,
		Roles: members.Roles{Host: true}})
	s.must(me, members.AddNode{Request: "r", Now: s.now, Token: "t", Proof: sum, Node: node("n2")})
	s.must(me, members.Admit{Now: s.now, Node: "n2", BootID: "b"})
}

var powerOff = fencing.Evidence{Method: fencing.Manual, Operator: "op", Reason: "its power is off"}

// TestMachinesAreNotifiedOfNodeEvents checks that a new sub-machine receives node events once it is
// listed in New. The sub-machines that make decisions about nodes need no change.
func TestMachinesAreNotifiedOfNodeEvents(t *testing.T) {
	fe := fencing.New()
	me := members.New(fe)
	st, se, own := storage.New(me), settings.New(me), &services{runs: map[string]bool{"n2": true}}
	fe.Connect(me)
	me.Connect(se, fe, st, own)
	log := newScript(t)
	log.twoNodes(me)

	log.refused(me, members.Leave{Node: "n2", Incarnation: 1}, "services run there")
	log.must(me, members.Evict{Now: log.now, Node: "n2", Incarnation: 1, BootID: "b", Reason: "silent", By: "n1"})
	rec, _ := me.Get("n2")
	log.must(fe, fencing.Fenced{Now: log.now, Node: "n2", Epoch: rec.EvictEpoch, Evidence: powerOff})
	log.refused(me, members.Remove{Node: "n2"}, "services run there")
	own.runs = nil
	log.must(me, members.Remove{Node: "n2"})

	want := []fsm.NodeEvent{
		{What: fsm.NodeLost, Node: "n2", Incarnation: 1},
		{What: fsm.NodeFenced, Node: "n2", Incarnation: 1, Dead: true, Initiators: []string{"iqn.2026-01.test:n2"}},
		{What: fsm.NodeRemoved, Node: "n2", Incarnation: 1},
	}
	if !reflect.DeepEqual(own.heard, want) {
		t.Errorf("heard %+v\nwant  %+v", own.heard, want)
	}
}
