package maintenance

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const (
	restartCommand = "clusteradm upgrade restart-workers"
	// stepTime limits each of the handovers, the restart of the workers, and the return of pinned
	// volumes.
	stepTime = 18 * time.Second
)

// restartView returns the cluster view and the reasons why no worker may be restarted now.
func (m *maintenance) restartView(ctx context.Context) (*status.View, []api.Obstacle, error) {
	p, err := m.leaderView(ctx)
	if err != nil {
		return nil, nil, err
	}
	found := unsettled(p)
	m.mu.Lock()
	defer m.mu.Unlock()
	// Until every node has renewed its lease again, the view may not show the effects of a restart.
	if ttl := m.Config.Times().TTL; m.lastRestart != 0 && m.Clock.Now().Sub(m.lastRestart) < ttl ||
		m.Table.TimeAsLeader() < ttl {
		found = append(found, api.Obstacle{Kind: api.ObstacleNode, Why: "the nodes have not reported their state yet",
			Temporary: true})
	}
	return p, found, nil
}

// unsettled returns the nodes, workers and replicas that are not running normally.
func unsettled(p *status.View) []api.Obstacle {
	out := []api.Obstacle{}
	for _, n := range status.Nodes(*p) {
		if n.State != api.NodeOnline && n.State != api.NodeLeft {
			out = append(out, notOnline(&n))
		} else if p.Stopping[n.Name] {
			out = append(out, api.Obstacle{Kind: api.ObstacleNode, Name: n.Name, Why: "node " + n.Name + " is stopping",
				Next: "clusteradm status", Temporary: true})
		}
		for _, kind := range slices.Sorted(maps.Keys(n.Workers)) {
			if w := n.Workers[kind]; kind != string(ipc.Services) && (w.State != "serving" || w.Error != "") {
				out = append(out, api.Obstacle{Kind: api.ObstacleNode, Name: n.Name, Next: "clusteradm status",
					Why: strings.TrimSuffix(fmt.Sprintf("the %s worker on %s is in state %q: %s", kind, n.Name, w.State,
						w.Error), ": "), Temporary: w.Error == ""})
			}
		}
	}
	t := newTopology(p)
	for _, v := range t.volumes {
		b := api.Obstacle{Kind: api.ObstacleResync, Name: v.Name, Next: advice.Run("volume status %s", v.Name), Temporary: true}
		if !t.served(v) {
			b.Kind, b.Why = api.ObstaclePrimary, v.Config.Primary+" is not serving volume "+v.Name
			out = append(out, b)
			continue
		}
		for _, n := range v.Config.Members() {
			r := p.Leases[n].Report(v.Config.UUID)
			if n != v.Config.Primary && (!v.Config.InSync(n) || r == nil || r.Replica == nil || r.Replica.Role != core.Standby) {
				b.Why = "the replica of volume " + v.Name + " on " + n + " is not in sync"
				out = append(out, b)
			}
		}
	}
	return out
}

func (m *maintenance) showOldWorkers(ctx context.Context, _ api.Principal, _ api.None) (api.OldWorkers, error) {
	p, found, err := m.restartView(ctx)
	if err != nil {
		return api.OldWorkers{}, err
	}
	out := api.OldWorkers{APIVersion: api.Version, Nodes: []string{}, Obstacles: found}
	for _, n := range status.Nodes(*p) {
		if len(n.OldWorkers) > 0 {
			out.Nodes = append(out.Nodes, n.Name)
		}
	}
	return out, nil
}

// restartWorkers restarts each old worker of one node that has no obstacle. It returns an error with
// CodeRefused if an old worker remains, even if it has restarted the others.
func (m *maintenance) restartWorkers(ctx context.Context, _ api.Principal, req api.Named[api.WorkerRestart]) (api.Done, error) {
	node := req.Name
	if !m.restarting.TryLock() {
		return api.Done{}, api.Errorf(api.CodeConflict, restartCommand, "another restart of workers is in progress")
	}
	defer m.restarting.Unlock()
	p, found, err := m.restartView(ctx)
	if err != nil {
		return api.Done{}, err
	}
	nodes := status.Nodes(*p)
	i := slices.IndexFunc(nodes, func(n api.Node) bool { return n.Name == node })
	if i < 0 {
		return api.Done{}, nodeNotFound(node)
	}
	if len(found) > 0 {
		return api.Done{}, api.Errorf(api.CodeConflict, found[0].Next, "cannot restart the workers on %s: %s", node, found[0].Why)
	}
	if len(nodes[i].OldWorkers) == 0 {
		return api.Done{APIVersion: api.Version, Message: node + " runs no old workers"}, nil
	}
	var rebalance policy.Rebalance
	m.Cluster().Read(func(v machines.View) { rebalance, err = policy.RebalanceIn(v) })
	if err != nil {
		return api.Done{}, err
	}
	r, t := newRestart(&nodes[i], req.Body.AllowPause), newTopology(p)
	r.keep(ipc.Storage, rebalanceObstacles(rebalance.Moves, node))
	moves := r.plan(t)
	// A shared volume holds a lock until it has moved. After such a move, the node checks its own locks.
	if r.restarts(ipc.Locks) && !slices.ContainsFunc(moves, (*storage.Volume).Reaches) {
		r.keep(ipc.Locks, m.locksOn(ctx, p, node))
	}
	if len(r.free) == 0 {
		return api.Done{}, r.refusal("")
	}
	return m.runRestart(ctx, t, r, moves)
}

// runRestart hands over the volumes in moves, and then restarts the workers that are still free.
func (m *maintenance) runRestart(ctx context.Context, t *topology, r *restart, moves []*storage.Volume) (api.Done, error) {
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.lastRestart = m.Clock.Now()
	}()
	err := m.handOver(ctx, t, moves)
	if err == nil {
		err = m.recheck(ctx, r)
	}
	if err == nil {
		err = m.restartFree(ctx, r)
	}
	notes := m.restorePins(context.WithoutCancel(ctx), moves, r.node)
	if err != nil {
		e := api.AsError(err)
		return api.Done{}, api.Errorf(e.Code, e.Next, "%s%s", e.Message, notes)
	}
	text := strings.TrimPrefix(notes, "; ")
	if len(r.free) > 0 {
		text = "restarted the old workers on " + r.node + ": " + strings.Join(r.free, ", ") + notes
		m.Event("upgrade", text, map[string]any{"node": r.node})
	}
	if len(r.kept) > 0 {
		return api.Done{}, r.refusal(text)
	}
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(), Message: text}, nil
}

// rebalanceObstacles returns an obstacle if a rebalance may still move a volume to a node. Such a
// move could start at any time during the restart.
func rebalanceObstacles(moves []api.Move, node string) []api.Obstacle {
	for i := range moves {
		if m := &moves[i]; m.To == node && !placement.Finished(*m) {
			return []api.Obstacle{{Kind: api.ObstaclePrimary, Name: m.Volume,
				Why:  "a rebalance still has to move volume " + m.Volume + " to " + node + "; wait for the rebalance, or stop it",
				Next: "clusteradm cluster rebalance --stop"}}
		}
	}
	return nil
}

// recheck keeps the workers for which an obstacle has appeared during the handovers. It returns an
// error if a volume has moved to the node or is about to.
func (m *maintenance) recheck(ctx context.Context, r *restart) error {
	p, err := m.leaderView(ctx)
	if err != nil {
		return err
	}
	t := newTopology(p)
	moves := r.plan(t)
	for _, v := range t.volumes {
		if c := &v.Config; c.Preferred == r.node && c.Primary != r.node && r.restarts(ipc.Storage) {
			moves = append(moves, v)
		}
	}
	if len(moves) > 0 {
		return api.Errorf(api.CodeConflict, restartCommand,
			"cannot restart the workers on %s: volume %s was handed over to the node in the meantime", r.node, moves[0].Name)
	}
	return nil
}

// handOver moves the primaries of volumes to other nodes, and waits until those nodes serve them.
func (m *maintenance) handOver(ctx context.Context, t *topology, moves []*storage.Volume) error {
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	for _, v := range moves {
		nodes, _ := t.destinations(v)
		to, err := m.primaries.StartHandover(ctx, v, nodes)
		if err != nil {
			return fmt.Errorf("hand over volume %s: %w", v.Name, err)
		}
		t.paths.Assign(v, to)
	}
	for waiting := slices.Clone(moves); len(waiting) > 0; {
		if m.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return api.Errorf(api.CodeTimeout, advice.Run("volume status %s", waiting[0].Name),
				"no other node took over volume %s in time, so no worker was restarted", waiting[0].Name)
		}
		p := m.View(ctx)
		now := &topology{View: &p}
		waiting = slices.DeleteFunc(waiting, func(was *storage.Volume) bool {
			v := p.Storage.Volumes[was.Config.UUID]
			return v == nil || v.Config.Primary != was.Config.Primary && now.served(v)
		})
	}
	return nil
}

// restorePins restores the effect of "volume handover --stay" that the handovers have canceled. It
// returns a note about each volume for which that failed.
func (m *maintenance) restorePins(ctx context.Context, moves []*storage.Volume, node string) (notes string) {
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	for _, v := range moves {
		for v.Stay && v.Config.Preferred == node {
			// The command is refused until the node's replica is in sync again.
			if _, err := m.Apply(ctx, storage.VolumePrefer{UUID: v.Config.UUID, Node: node, Stay: true}); err == nil {
				break
			}
			if m.Clock.Sleep(ctx, 500*time.Millisecond) != nil {
				notes += "; volume " + v.Name + " no longer stays on " + node + ", so repeat its volume handover --stay"
				break
			}
		}
	}
	return notes
}

// restartFree restarts the free workers, and keeps those that their node refuses to restart.
func (m *maintenance) restartFree(ctx context.Context, r *restart) error {
	ctx, cancel := context.WithTimeout(ctx, stepTime+time.Second) // the node's own error names the cause
	defer cancel()
	for _, kind := range restartOrder {
		if !r.restarts(kind) {
			continue
		}
		err := m.restartOn(ctx, r, kind)
		if err == nil {
			continue
		}
		e := api.AsError(err)
		if e.Code != api.CodeRefused {
			return err
		}
		r.keep(kind, []api.Obstacle{{Why: e.Message, Next: e.Next}})
	}
	return nil
}

// restartOn restarts one worker of a node, or all of its old workers if r.together is set.
func (m *maintenance) restartOn(ctx context.Context, r *restart, kind ipc.Kind) error {
	if r.node == m.Self().Node {
		return m.restartLocalWorkers(ctx, kind)
	}
	peer, err := m.Peer(r.node)
	if err != nil {
		return err
	}
	request := routeRestartWorkers.With(api.None{})
	if !r.together {
		request = routeRestartWorker.With(api.ByName{Name: string(kind)})
	}
	_, err = request.Send(ctx, m.Client(peer))
	return err
}

// restartOrder lists the workers that can restart without the control process. The locks worker comes
// first, because its restart may still be refused.
var restartOrder = []ipc.Kind{ipc.Locks, ipc.Storage}

// restartLocalWorkers restarts those of the given workers of this node that are old.
func (m *maintenance) restartLocalWorkers(ctx context.Context, kinds ...ipc.Kind) error {
	ctx, cancel := context.WithTimeout(ctx, stepTime)
	defer cancel()
	for _, kind := range restartOrder {
		if !slices.Contains(kinds, kind) || !slices.Contains(m.Workers.Old(), string(kind)) {
			continue
		}
		if kind == ipc.Locks {
			if err := m.leaveLockspaces(ctx); err != nil {
				return err
			}
		}
		if err := m.Workers.RestartOld(ctx, kind); err != nil {
			return api.Errorf(api.CodeInternal, "journalctl -u clusterd, on "+m.Self().Node,
				"restart the workers on %s: %v", m.Self().Node, err)
		}
	}
	return nil
}
