package relocation

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// tasks returns the evacuations and the latest rebalance.
func (r *relocator) tasks(p status.View) (out []api.Task) {
	s, _ := r.settings() // the leader task logs a setting that cannot be decoded
	for node, e := range s.evacuations {
		t := api.Task{ID: "evacuation/" + node, Kind: api.TaskEvacuation, State: api.TaskRunning, Object: "node", Name: node,
			What: "move all replicas off node " + node, Began: e.Drain,
			Command: advice.Run("node evacuate %s --dry-run", node)}
		if !p.Stale {
			setProgress(&t, placement.NewCluster(&p.RelocationInput).Evacuate(node))
			moved := max(e.Size-t.Size, 0)
			t.Done, t.Size = t.Done+moved, t.Size+moved
		}
		if !t.State.Finished() {
			t.Stop = advice.Run("node undrain %s", node)
		}
		out = append(out, t)
	}

	t := api.Task{ID: "rebalance", Kind: api.TaskRebalance, State: api.TaskRunning, Object: "cluster",
		What: "rebalance the replicas and primaries", Command: "clusteradm cluster rebalance --status"}
	switch s.rebalance.State {
	case api.RelocationFinished:
		t.State = api.TaskDone
	case api.RelocationStopped:
		t.State = api.TaskStopped
	case api.RelocationRunning:
		t.Stop = "clusteradm cluster rebalance --stop"
		if !p.Stale {
			setProgress(&t, placement.NewCluster(&p.RelocationInput).Progress(s.rebalance.Moves))
		}
	default:
		return out
	}
	return append(out, t)
}

// setProgress sets the state and the progress of a task from its moves.
func setProgress(t *api.Task, moves []api.Move) {
	d := document(api.RelocationRunning, moves)
	t.Done, t.Size, t.State = d.Copied, d.Size, api.TaskDone
	for _, m := range moves {
		switch {
		case placement.Finished(m):
		case m.State != api.MoveBlocked:
			t.State, t.Why = api.TaskRunning, ""
			return
		case t.Why == "":
			t.State, t.Why = api.TaskWaiting, fmt.Sprintf("the %s of volume %s cannot move: %s", m.Kind, m.Volume, m.Reason)
		}
	}
}
