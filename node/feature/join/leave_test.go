package join

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// The error that prevents the removal of a node names the command that resolves the problem.
func TestCheckRemoval(t *testing.T) {
	t.Parallel()
	v := storage.Volume{Name: "db",
		Config: replica.Config{UUID: "u", Primary: "n1", ISR: []string{"n1"}, Others: []replica.Other{{Node: "n3"}}}}
	st := &storage.State{Volumes: map[string]*storage.Volume{"u": &v}}
	for _, c := range []struct {
		node   string
		status members.Status
		next   string
	}{
		{"n1", members.Member, "clusteradm leave, on n1"},
		{"n3", members.Fenced, "clusteradm node replace n3"},
		{"n3", members.Evicted, ""}, // the state machine reports the open fence
		{"n4", members.Fenced, ""},
	} {
		ms := &members.State{Members: map[string]*members.Record{c.node: {Name: c.node, Status: c.status}}}
		err := checkRemoval(&status.NodeInput{Members: ms, Storage: st}, c.node)
		if (err != nil) != (c.next != "") || err != nil && api.AsError(err).Next != c.next {
			t.Errorf("%s, %s: %v", c.node, c.status, err)
		}
	}
}

// The hint for a node that cannot leave yet leads to making its data safe, never to deleting it.
func TestCheckLeave(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, next string
		nodes      []string // in addition to n1, which leaves
		isr, stale []string
	}{
		{"the only node", "clusteradm token create, and join a node that can hold the replicas", nil, []string{"n1"}, nil},
		{"the only replica", "clusteradm volume replica replace db n1", []string{"n2"}, []string{"n1"}, nil},
		{"the only in-sync replica", "clusteradm volume status db, and wait until another replica is in sync",
			[]string{"n2"}, []string{"n1"}, []string{"n2"}},
		{"a replica that can move", "clusteradm volume replica replace db n1", []string{"n2", "n3"}, []string{"n1", "n2"}, nil},
		{"a replica on every node", "clusteradm volume replica remove db n1", []string{"n2"}, []string{"n1", "n2"}, nil},
		{"no replica", "", []string{"n2"}, []string{"n2"}, nil},
	} {
		ms := &members.State{Members: map[string]*members.Record{}}
		for _, n := range append(c.nodes, "n1") {
			ms.Members[n] = &members.Record{Name: n, Status: members.Member, Roles: members.Roles{Storage: true}}
		}
		v := &storage.Volume{Name: "db", Config: replica.Config{UUID: "u", Primary: c.isr[0], ISR: c.isr}}
		for _, n := range c.stale {
			v.Config.Others = append(v.Config.Others, replica.Other{Node: n})
		}
		err := checkLeave(ms, &storage.State{Volumes: map[string]*storage.Volume{"u": v}}, nil, "n1", false)
		if (err != nil) != (c.next != "") || err != nil && api.AsError(err).Next != c.next {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}
