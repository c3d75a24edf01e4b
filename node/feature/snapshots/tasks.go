package snapshots

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// tasks returns the rollbacks, and the replicas that are copying snapshots.
func tasks(p status.View) (out []api.Task) {
	pins := p.Storage.Pins()
	for _, v := range withSnapshots(p.Storage) {
		add := func(t api.Task) {
			t.ID, t.Object, t.Name, t.State = string(t.Kind)+"/"+v.Name+t.ID, "volume", v.Name, api.TaskRunning
			if t.Why != "" {
				t.State = api.TaskWaiting
			}
			out = append(out, t)
		}
		if r := p.RollbackOf(v); r != nil {
			add(api.Task{Kind: api.TaskRollback, Node: v.Config.Primary, Why: r.Why, Done: r.Done, Size: r.Size, Began: r.Began,
				What:    "roll back volume " + v.Name + " to snapshot " + r.Snapshot,
				Command: advice.Run("volume show %s", v.Name), Stop: advice.Run("snapshot rollback %s --abort", v.Name)})
		}
		for _, g := range gapsOf(&p, v, pins) {
			progress := p.SnapshotReport(v, g.node).Copy
			add(api.Task{Kind: api.TaskSnapshotCopy, ID: "/" + g.node, Node: g.node, Why: g.why, Done: progress.Done, Size: progress.Size,
				What:    "copy " + status.SnapshotNames(g.missing) + " of volume " + v.Name + " to " + g.node,
				Command: advice.Run("snapshot list %s", v.Name)})
		}
	}
	return out
}
