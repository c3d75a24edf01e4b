// Package stopping records which nodes are stopping in order, and derives what the cluster is about to lose
// with them. node/feature/shutdown keeps the record. Services and managed filesystems read it, and stop while
// the quorum and their volumes still exist (SAFETY §8.26).
package stopping

import (
	"context"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
)

// Phase is the progress of a node's stop. The values are part of the stored format.
type Phase string

// These are the phases, in their order.
const (
	// Running is the phase of a node without a record.
	Running Phase = ""
	// Begun means that the machine is shutting down, and may still have applications and mounts.
	Begun Phase = "begun"
	// Ready means that only clusterd itself is left to stop.
	Ready Phase = "ready"
	// Done means that the node has reported its clean stop, or has failed to. It no longer needs the quorum.
	Done Phase = "done"
)

// State describes the orderly stops of a cluster.
type State struct {
	// Nodes has the phase of each node that is stopping or stopped. A node removes its entry when it runs again.
	Nodes map[string]Phase `json:"nodes,omitempty"`
	// EndsQuorum is set while the cluster will have no quorum after the stops.
	EndsQuorum bool `json:"ends_quorum,omitempty"`
}

var stored = setting.Key[State]{Name: "nodes.stopping"}

// In returns the state from a view of the cluster.
func In(v machines.View) State {
	s, _ := stored.In(v) // Update reports a malformed value
	return s
}

// Get is like In for a caller that is not already reading the cluster state.
func Get(h localnode.Host) (s State) {
	h.Cluster().Read(func(v machines.View) { s = In(v) })
	return s
}

// Update commits a change and returns the new state. It works only on the leader.
func Update(ctx context.Context, h localnode.Host, change func(*State)) (State, error) {
	return stored.Update(ctx, h, func(s *State) error {
		if s.Nodes == nil {
			s.Nodes = map[string]Phase{}
		}
		change(s)
		return nil
	})
}

// Has reports whether a node is stopping or stopped.
func (s State) Has(node string) bool { return s.Nodes[node] != Running }

// Loss describes why the user of some volumes must not run. The zero value means that it may run.
type Loss struct {
	// Why is a clause for messages.
	Why string
	// Volume is the name of the volume that is lost. It is empty for the loss of the quorum.
	Volume string
	// Stop is set if a running user must stop now. Otherwise the volume is unavailable already, so a stop would hang.
	Stop bool
}

// LossOf returns what the stops take from the user of some volumes.
func (s State) LossOf(m *members.State, volumes []*storage.Volume) (loss Loss) {
	if s.EndsQuorum {
		return Loss{Why: "the cluster is shutting down", Stop: true}
	}
	for _, v := range volumes {
		if v.Reaches() || !slices.ContainsFunc(v.Config.Members(), s.Has) {
			continue
		}
		running := slices.DeleteFunc(slices.Clone(v.Config.ISR), func(node string) bool { return !isActive(m, node) })
		needed, works := max(1, v.Config.MinInSync), len(running)
		switch {
		case len(slices.DeleteFunc(running, s.Has)) >= needed:
		case works >= needed:
			loss = Loss{Why: "a node that volume " + v.Name + " needs is shutting down", Volume: v.Name, Stop: true}
		default:
			return Loss{Why: "a node that volume " + v.Name + " needs was shut down", Volume: v.Name}
		}
	}
	return loss
}

// Staying returns the active members that are not stopping, sorted by name.
func (s State) Staying(m *members.State) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m.Members)), func(node string) bool { return s.Has(node) || !isActive(m, node) })
}

func isActive(m *members.State, node string) bool {
	r := m.Members[node]
	return r != nil && r.Active()
}

// Wait is something that delays the stop of a node.
type Wait struct {
	// What is a clause for the log, such as "service db is stopping on n1".
	What string `json:"what"`
	// Limited is set if the activity has time limits of its own, which follow its progress.
	Limited bool `json:"limited,omitempty"`
}
