// Package policy stores the operator's settings for the placement of replicas: the labels of the
// nodes, the configuration of self-healing, and the evacuations and the rebalance in progress.
package policy

import (
	"cmp"
	"context"
	"maps"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
)

// The settings of this package. Their names and JSON forms are part of the cluster format.
var (
	// Labels holds the labels of each node, by node name.
	Labels = setting.Key[map[string]api.Labels]{Name: "nodes.labels"}
	// Healing holds the configuration of self-healing.
	Healing = setting.Key[SelfHealing]{Name: "placement.self-healing"}
	// Defaults holds the defaults for new volumes.
	Defaults = setting.Key[VolumeDefaults]{Name: "volumes.defaults"}
	// Evacuations holds the evacuations, by node name.
	Evacuations = setting.Key[map[string]Evacuation]{Name: "nodes.evacuating"}
	// Rebalancing holds the latest rebalance.
	Rebalancing = setting.Key[Rebalance]{Name: "placement.rebalance"}
	// FinishedMoves holds the finished moves of the latest rebalance. It is separate from the plan,
	// because it changes often and is much smaller.
	FinishedMoves = setting.Key[Finished]{Name: "placement.rebalance-finished"}
)

// VolumeDefaults is the stored form of api.Defaults.
type VolumeDefaults struct {
	Replicas int `json:"replicas,omitempty"`
}

// The defaults of SelfHealing.
const (
	DefaultDelay    = 15 * time.Minute
	DefaultParallel = 2
)

// SelfHealing is the stored configuration of self-healing.
type SelfHealing struct {
	// Enabled is nil in an upgraded cluster until an administrator has decided.
	Enabled  *bool         `json:"enabled,omitempty"`
	Delay    time.Duration `json:"delay_ns,omitempty"`
	Parallel int           `json:"parallel,omitempty"`
}

// On reports whether lost replicas are rebuilt.
func (s SelfHealing) On() bool { return s.Enabled != nil && *s.Enabled }

// WithDefaults returns s with the default in each field that is not set.
func (s SelfHealing) WithDefaults() SelfHealing {
	s.Delay, s.Parallel = cmp.Or(s.Delay, DefaultDelay), cmp.Or(s.Parallel, DefaultParallel)
	return s
}

// InitNewCluster turns self-healing on, unless an administrator has already turned it off.
// replicas is the default number of replicas, or 0 for none.
func InitNewCluster(ctx context.Context, h localnode.Host, replicas int) error {
	if replicas != 0 {
		if _, err := Defaults.Update(ctx, h, func(d *VolumeDefaults) error { d.Replicas = replicas; return nil }); err != nil {
			return err
		}
	}
	_, err := Healing.Update(ctx, h, func(s *SelfHealing) error {
		s.Enabled = cmp.Or(s.Enabled, new(true))
		return nil
	})
	return err
}

// Evacuation is the stored state of the evacuation of one node.
type Evacuation struct {
	// Drain is the start of the node's drain. The evacuation ends with that drain.
	Drain time.Time `json:"drain"`
	// Size is the total size of the node's replicas at the start, in bytes.
	Size int64 `json:"size"`
}

// Rebalance is the stored state of a rebalance. Its progress follows from the volumes' records and
// FinishedMoves, so any leader can continue it.
type Rebalance struct {
	State api.RelocationState `json:"state,omitempty"`
	Plan  string              `json:"plan,omitempty"`
	Run   string              `json:"run,omitempty"`   // distinguishes two rebalances with the same plan
	Moves []api.Move          `json:"moves,omitempty"` // only while the rebalance is running
}

// Finished lists the finished moves of a rebalance by their indexes in Rebalance.Moves.
type Finished struct {
	Run     string `json:"run,omitempty"`
	Done    []int  `json:"done,omitempty"`
	Skipped []int  `json:"skipped,omitempty"`
}

// RebalanceIn returns the latest rebalance, with the states of its finished moves filled in.
func RebalanceIn(v machines.View) (Rebalance, error) {
	r, err := Rebalancing.In(v)
	if err != nil || len(r.Moves) == 0 {
		return r, err
	}
	f, err := FinishedMoves.In(v)
	for state, indexes := range map[api.MoveState][]int{api.MoveDone: f.Done, api.MoveSkipped: f.Skipped} {
		for _, i := range indexes {
			if f.Run == r.Run && i >= 0 && i < len(r.Moves) {
				r.Moves[i].State = state
			}
		}
	}
	return r, err
}

// RecordFinished stores which moves of a rebalance have finished. It works only on the leader.
func RecordFinished(ctx context.Context, h localnode.Host, run string, moves []api.Move) error {
	_, err := FinishedMoves.Update(ctx, h, func(f *Finished) error {
		*f = Finished{Run: run}
		for i := range moves {
			if moves[i].State == api.MoveDone {
				f.Done = append(f.Done, i)
			}
			if moves[i].State == api.MoveSkipped {
				f.Skipped = append(f.Skipped, i)
			}
		}
		return nil
	})
	return err
}

// LabelsIn returns the labels of each node, by node name.
func LabelsIn(v machines.View) map[string]api.Labels {
	labels, _ := Labels.In(v) // a change of the labels reports a malformed value
	return labels
}

// EvacuationsIn returns the evacuations that have not ended, by node name.
func EvacuationsIn(v machines.View) map[string]Evacuation {
	nodes, _ := Evacuations.In(v) // the start of an evacuation reports a malformed value
	if len(nodes) > 0 {
		dropEnded(nodes, drain.In(v))
	}
	return nodes
}

func dropEnded(nodes map[string]Evacuation, drained map[string]time.Time) {
	maps.DeleteFunc(nodes, func(name string, e Evacuation) bool { return !e.Drain.Equal(drained[name]) })
}

// ForgetObsolete deletes the labels of removed nodes and the evacuations that have ended. It works
// only on the leader.
func ForgetObsolete(ctx context.Context, h localnode.Host) error {
	removed := func(name string, _ api.Labels) bool {
		var known bool
		h.Cluster().Read(func(v machines.View) { _, known = v.Members.Get(name) })
		return !known
	}
	labels, err := Labels.Get(h)
	if err == nil && len(labels) > 0 {
		_, err = Labels.Update(ctx, h, func(nodes *map[string]api.Labels) error {
			maps.DeleteFunc(*nodes, removed)
			return nil
		})
	}
	if err != nil {
		return err
	}
	evacuations, err := Evacuations.Get(h)
	if err == nil && len(evacuations) > 0 {
		_, err = Evacuations.Update(ctx, h, func(nodes *map[string]Evacuation) error {
			dropEnded(*nodes, drain.Nodes(h))
			return nil
		})
	}
	return err
}
