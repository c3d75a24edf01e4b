package policy

import (
	"context"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// replacements holds the unfinished replacements, by the name of the lost node.
var replacements = setting.Key[map[string]replacement]{Name: "nodes.replacing"}

// replacement is what the cluster remembers of a lost node. It is part of the cluster format.
type replacement struct {
	// Index is the node index of the lost machine.
	Index int `json:"index"`
	// Labels are kept for the next machine that joins under the node's name.
	Labels api.Labels `json:"labels,omitempty"`
	// Rebuilding is set until the replicas that were removed with the node have successors.
	Rebuilding bool `json:"rebuilding,omitempty"`
	// Nodes is the number of storage nodes that the cluster should have again. It lets a machine with
	// another name take the node's place.
	Nodes int `json:"nodes,omitempty"`
}

// awaited reports whether the volumes are waiting for a machine to take the place of the named node.
func (r replacement) awaited(name string, ms *members.State) bool {
	return r.Rebuilding && ms.Members[name] == nil && len(ms.Storage()) < r.Nodes
}

// ReplacementsIn returns the state of the unfinished replacements of nodes.
func ReplacementsIn(v machines.View) (out status.Replacements) {
	all, _ := replacements.In(v) // AdvanceReplacements reports a malformed value
	for _, name := range slices.Sorted(maps.Keys(all)) {
		out.Rebuilding = out.Rebuilding || all[name].Rebuilding
		if all[name].awaited(name, v.Members.State()) {
			out.Awaited = append(out.Awaited, name)
			if out.Labels == nil {
				out.Labels = map[string]api.Labels{}
			}
			out.Labels[name] = all[name].Labels
		}
	}
	return out
}

// StartReplacement records that a member is about to be removed and replaced. It works only on the
// leader.
func StartReplacement(ctx context.Context, h localnode.Host, node string) error {
	var r replacement
	h.Cluster().Read(func(v machines.View) {
		if old, known := v.Members.Get(node); known {
			r = replacement{Index: old.Index, Labels: LabelsIn(v)[node], Rebuilding: true,
				Nodes: len(v.Members.State().Storage()) + len(ReplacementsIn(v).Awaited)}
		}
	})
	if !r.Rebuilding {
		return nil
	}
	_, err := replacements.Update(ctx, h, func(all *map[string]replacement) error {
		if *all == nil {
			*all = map[string]replacement{}
		}
		(*all)[node] = r
		return nil
	})
	return err
}

// CancelReplacement records that no machine will take the place of a removed node. It works only on
// the leader.
func CancelReplacement(ctx context.Context, h localnode.Host, node string) error {
	return advanceReplacements(ctx, h, node)
}

// AdvanceReplacements gives new machines the labels of the nodes that they replace, and deletes the
// replacements that are complete. It works only on the leader.
func AdvanceReplacements(ctx context.Context, h localnode.Host) error {
	return advanceReplacements(ctx, h, "")
}

func advanceReplacements(ctx context.Context, h localnode.Host, canceled string) error {
	if all, err := replacements.Get(h); err != nil || len(all) == 0 {
		return err
	}
	_, err := replacements.Update(ctx, h, func(all *map[string]replacement) error {
		var ms *members.State
		var st *storage.State
		h.Cluster().Read(func(v machines.View) { ms, st = v.Members.State(), v.Storage.Shared() })
		for name, r := range *all {
			if name == canceled {
				r.Labels, r.Nodes = nil, 0
			}
			if now := ms.Members[name]; now != nil && now.Index != r.Index {
				if err := inheritLabels(ctx, h, name, r.Labels); err != nil {
					return err
				}
				r.Labels = nil
			}
			(*all)[name] = r.next(name, ms, st)
			if (*all)[name].finished() {
				delete(*all, name)
			}
		}
		return nil
	})
	return err
}

func (r replacement) finished() bool { return !r.Rebuilding && len(r.Labels) == 0 }

// next returns the replacement of the named node as it should be in the given state.
func (r replacement) next(name string, ms *members.State, st *storage.State) replacement {
	if old := ms.Members[name]; old != nil && old.Index == r.Index { // the removal is not complete
		if old.Active() {
			return replacement{}
		}
		return r
	}
	awaited, nodes, work := r.awaited(name, ms), ms.Storage(), false
	for _, v := range st.Volumes {
		has := len(v.Config.Members())
		work = work || v.Short > 0 && has < status.MaxReplicas && (awaited || has < len(nodes))
	}
	r.Rebuilding = r.Rebuilding && work
	return r
}

// inheritLabels gives a node the labels of its predecessor, except for those that it already has.
func inheritLabels(ctx context.Context, h localnode.Host, node string, labels api.Labels) error {
	if len(labels) == 0 {
		return nil
	}
	_, err := Labels.Update(ctx, h, func(nodes *map[string]api.Labels) error {
		if *nodes == nil {
			*nodes = map[string]api.Labels{}
		}
		merged := maps.Clone(labels)
		maps.Copy(merged, (*nodes)[node])
		(*nodes)[node] = merged
		return nil
	})
	return err
}
