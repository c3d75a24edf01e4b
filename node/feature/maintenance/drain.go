package maintenance

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/feature/filesystems"
	"github.com/blockhouse-san/blockhouse/node/feature/services"
)

// setDrain starts or ends the drain of a node.
func (m *maintenance) setDrain(ctx context.Context, _ api.Principal, req api.Named[api.NodeDrainSet]) (api.Done, error) {
	q := req.Body
	node := req.Name
	p := m.View(ctx)
	var changed bool
	kind, text := "node.drained", "node "+node+" is drained"
	var err error
	if q.On {
		changed, err = drain.Start(ctx, m.Host, node, m.Clock.Wall())
		if pinned := pinnedTo(p.Storage, node); len(pinned) > 0 {
			text += "; this cancels volume handover --stay for " + strings.Join(pinned, ", ")
		}
	} else {
		changed, err = drain.End(ctx, m.Host, node)
		kind, text = "node.undrained", "node "+node+" is no longer drained"
		if !changed {
			text = "node " + node + " is not drained"
		}
		if p.Standby[node] {
			text += "; it remains in standby until you run " + advice.Run("node standby --off %s", node)
		}
	}
	if err != nil {
		return api.Done{}, err
	}
	if changed {
		m.Event(kind, text, map[string]any{"node": node})
	}
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(), Message: text}, nil
}

// pinnedTo returns the names of the volumes that an operator has asked to stay on a node.
func pinnedTo(st *storage.State, node string) (names []string) {
	for _, v := range st.Volumes {
		if v.Stay && v.Config.Preferred == node {
			names = append(names, v.Name)
		}
	}
	slices.Sort(names)
	return names
}

// showDrain reports whether a node can be stopped safely now.
func (m *maintenance) showDrain(ctx context.Context, _ api.Principal, req api.ByName) (api.NodeDrain, error) {
	node := req.Name
	p, err := m.leaderView(ctx)
	if err != nil {
		return api.NodeDrain{}, err
	}
	if p.Members.Members[node] == nil {
		return api.NodeDrain{}, nodeNotFound(node)
	}
	var notes []string
	found, running := stopObstacles(p, node)
	if running {
		m.mu.Lock()
		for i, b := range found {
			if b.Kind != api.ObstaclePrimary {
				continue
			}
			if f, failed := m.failedMoves[b.Name]; failed {
				found[i].Why, found[i].Temporary = "volume "+b.Name+" cannot leave "+node+": "+f.why, false
			}
		}
		m.mu.Unlock()
		m.Cluster().Read(func(v machines.View) { found, notes = exceptManagedMounts(v, found, node) })
		notes = append(notes, attachedDisksNote(p.Storage, node)...)
		found = slices.Concat(found, services.Obstacles(m.Deps, node), m.locksOn(ctx, p, node))
	}
	since, drained := p.Drained[node]
	return api.NodeDrain{APIVersion: api.Version, Node: node, Drained: drained, Since: since, Safe: len(found) == 0,
		Obstacles: append([]api.Obstacle{}, found...), Notes: notes}, nil
}

// exceptManagedMounts replaces the obstacles that are managed filesystems with notes, because a
// shutdown unmounts those filesystems.
func exceptManagedMounts(v machines.View, found []api.Obstacle, node string) (obstacles []api.Obstacle, notes []string) {
	for _, b := range found {
		if advice := filesystems.StopAdvice(v, b.Name, node); b.Kind == api.ObstacleMount && advice != "" {
			notes = append(notes, b.Why+"; "+advice)
		} else {
			obstacles = append(obstacles, b)
		}
	}
	return obstacles, notes
}

// attachedDisksNote returns a note if the kernel of a node has disks of the cluster. A drain does not move their
// users, and the node is fenced if only clusterd stops.
func attachedDisksNote(st *storage.State, node string) []string {
	var names []string
	for _, v := range st.Volumes {
		if h := v.Disk.Host(node); h != nil && h.Member && h.Process == "" {
			names = append(names, v.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return []string{fmt.Sprintf("%[1]s has attached %[2]s, and the drain does not move the guests or programs that use those disks; "+
		"a reboot or shutdown stops them in order, but if only clusterd stops, %[1]s is fenced and their I/O hangs; "+
		"to stop only clusterd, first stop those users, deactivate any logical volumes and run clusteradm disk logout on %[1]s, "+
		"and afterwards run clusteradm disk attach --all there", node, strings.Join(names, ", "))}
}

func (m *maintenance) forgetRemoved(ctx context.Context) {
	if err := drain.ForgetRemoved(ctx, m.Host); err != nil && ctx.Err() == nil {
		m.Log.Warn("cannot forget the drain of a removed node", zap.Error(err))
	}
}

// failedMove records why the handover of a volume could not start.
type failedMove struct {
	why   string
	retry env.Boot
}

// moveRetryDelay is the delay after a failed handover. Each attempt for a shared volume makes the
// other nodes scan their disks.
const moveRetryDelay = 10 * time.Second

// movePrimaries hands the volumes of drained nodes over to other nodes. A volume stays where it is
// if the move would interrupt an initiator. After a failover to a drained node, the volume moves
// away again as soon as another replica is in sync.
func (m *maintenance) movePrimaries(ctx context.Context) {
	m.mu.Lock()
	before := m.failedMoves
	m.mu.Unlock()
	failed := map[string]failedMove{}
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.failedMoves = failed
	}()
	if len(drain.Nodes(m.Host)) == 0 {
		return
	}
	p, err := m.leaderView(ctx)
	if err != nil {
		return
	}
	t := newTopology(p)
	for _, v := range t.volumes {
		c := &v.Config
		var to []string
		if t.drained(c.Primary) && t.serving(c.Primary) {
			to, _ = t.destinations(v)
		}
		switch f := before[v.Name]; {
		case slices.Contains(to, c.Preferred): // the handover is in progress
		case len(to) > 0 && m.Clock.Now() < f.retry:
			failed[v.Name] = f
		case len(to) > 0:
			node, err := m.primaries.StartHandover(ctx, v, to)
			if err != nil {
				m.Log.Warn("cannot move a volume from a drained node", zap.String("volume", v.Name), zap.Error(err))
				failed[v.Name] = failedMove{err.Error(), m.Clock.Now().Add(moveRetryDelay)}
				continue
			}
			t.paths.Assign(v, node)
			m.Event("volume.handover", fmt.Sprintf("node %s is drained; handing volume %s over to %s", c.Primary, v.Name, node),
				map[string]any{"volume": v.Name, "node": node})
		case v.Stay && t.drained(c.Preferred): // the volume would return to the drained node
			if _, err := m.Apply(ctx, storage.VolumePrefer{UUID: c.UUID}); err != nil {
				m.Log.Warn("cannot clear the preference for a drained node", zap.String("volume", v.Name), zap.Error(err))
			}
		}
	}
}

// transferSchedule spaces out the leadership transfers during one drain. If the other voters keep
// returning the leadership, for example because of a network fault, the pauses grow.
type transferSchedule struct {
	drain  time.Time
	next   env.Boot
	pauses retry.Backoff
}

// due reports whether a transfer may start now, and if so, schedules the next one.
func (s *transferSchedule) due(drain time.Time, now env.Boot) bool {
	if !s.drain.Equal(drain) || now.Sub(s.next) > time.Minute {
		*s = transferSchedule{drain: drain, next: now, pauses: retry.Backoff{First: time.Second, Max: 5 * time.Minute}}
	}
	if now < s.next {
		return false
	}
	s.next = now.Add(s.pauses.Next())
	return true
}

// moveLeadership transfers the Raft leadership to another voter if this node is drained.
func (m *maintenance) moveLeadership(ctx context.Context) {
	since, drained := drain.Nodes(m.Host)[m.Self().Node]
	if !drained {
		return
	}
	p, err := m.leaderView(ctx)
	if err != nil {
		return
	}
	for _, v := range successors(p, p.Node) {
		if m.Raft.Answers(v) {
			if m.transfers.due(since, m.Clock.Now()) {
				m.Lead.TransferLeadership(v, "the leader is drained")
			}
			return
		}
	}
}
