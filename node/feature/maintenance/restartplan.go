package maintenance

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// restart divides the old workers of one node into those that restart and those that keep running.
//
// Locks and GFS2 mounts depend only on the locks worker. For the storage worker, the node is an
// initiator like any other, so the checks of paths and replicas cover the disks of its mounts.
type restart struct {
	node       string
	allowPause bool
	// together is set if the node's control process is older than that of the leader. Release 0.4.0 can
	// only restart all old workers at once, and leaves the check for GFS2 mounts to the leader.
	together bool
	free     []string       // free lists the old workers without an obstacle.
	kept     []api.Obstacle // kept has the first obstacle of each other worker, whose kind is in Name.
}

func newRestart(n *api.Node, allowPause bool) *restart {
	return &restart{node: n.Name, allowPause: allowPause, together: n.Format < machines.Format, free: slices.Clone(n.OldWorkers)}
}

// restarts reports whether a worker is old and has no obstacle so far.
func (r *restart) restarts(kind ipc.Kind) bool { return slices.Contains(r.free, string(kind)) }

// keep excludes a worker from the restart if found is not empty.
func (r *restart) keep(kind ipc.Kind, found []api.Obstacle) {
	if len(found) == 0 || !r.restarts(kind) {
		return
	}
	b := found[0]
	b.Name = string(kind)
	r.kept = append(r.kept, b)
	r.free = slices.DeleteFunc(r.free, func(k string) bool { return k == string(kind) })
	if r.together {
		for _, k := range r.free {
			r.kept = append(r.kept, api.Obstacle{Kind: api.ObstacleNode, Name: k,
				Why: "the older clusterd on " + r.node + " restarts its workers only together"})
		}
		r.free = nil
	}
}

// plan keeps the workers that have an obstacle in t, and returns the volumes to hand over before the
// other workers restart.
func (r *restart) plan(t *topology) []*storage.Volume {
	// Only the longer lease of a restart covers the gap between two services workers.
	r.keep(ipc.Services, []api.Obstacle{{Kind: api.ObstacleService,
		Why:  "it can be replaced only together with the control process",
		Next: "systemctl restart clusterd, on " + r.node + ", when no service is starting there"}})
	r.keep(ipc.Locks, kernelLockObstacles(t.View, r.node))
	moves, found := planHandovers(t, r.node, r.allowPause)
	r.keep(ipc.Storage, found)
	switch {
	case r.restarts(ipc.Storage):
		return moves
	case r.restarts(ipc.Locks): // the node holds a lock for each shared volume that it serves
		return slices.DeleteFunc(moves, func(v *storage.Volume) bool { return !v.Reaches() })
	}
	return nil
}

// planHandovers returns the volumes that can leave a node, and the obstacles to the restart of its
// storage worker.
func planHandovers(t *topology, node string, allowPause bool) (moves []*storage.Volume, found []api.Obstacle) {
	for _, v := range t.volumes {
		if b := t.minimumObstacle(v, node); b != nil && !allowPause && t.paths.InUse(v) {
			b.Next = restartCommand + " --allow-pause"
			found = append(found, *b)
		}
		if v.Config.Primary != node {
			continue
		}
		switch to, b := t.destinations(v); {
		case len(to) > 0:
			moves = append(moves, v)
		case !t.paths.InUse(v):
		case len(t.peers(v, node)) > 0: // the volume would fail over, and not return
			found = append(found, b)
		case !allowPause:
			b.Why, b.Next = b.Why+", so its I/O would pause", restartCommand+" --allow-pause"
			found = append(found, b)
		}
	}
	return moves, found
}

// refusal returns the error that lists the kept workers and their remedies. Its message begins with
// done, if that is not empty.
func (r *restart) refusal(done string) error {
	var why, next []string
	if done != "" {
		why = append(why, done)
	}
	for _, b := range r.kept {
		why = append(why, "cannot restart the "+b.Name+" worker on "+r.node+": "+b.Why)
		if b.Name == string(ipc.Locks) && b.Next != "" { // the obstacles of a storage worker would also stop a drain
			b.Next += ", and repeat the restart when the node has no locks and no GFS2 mounts; or " +
				advice.Run("node drain %s", r.node) + ", and then reboot the node"
		}
		if b.Next != "" {
			next = append(next, b.Next)
		}
	}
	return api.Errorf(api.CodeRefused, strings.Join(next, "; "), "%s", strings.Join(why, "; "))
}
