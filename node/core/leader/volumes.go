package leader

import (
	"context"
	"maps"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// StorageNodes returns the leader's view of the storage nodes and the volumes.
func (ld *Leader) StorageNodes() ([]placement.StorageNode, map[string]*storage.Volume) {
	nodes := ld.nodesWithoutLoad()
	var vols map[string]*storage.Volume
	ld.Cluster().Read(func(v machines.View) { vols = v.Storage.Shared().Volumes })
	return placement.StorageNodes(nodes, vols), vols
}

// Paths returns the leader's view of how the hosts reach the volumes.
func (ld *Leader) Paths() *placement.Paths { return placement.NewPaths(ld.nodeInput()) }

func (ld *Leader) nodeInput() (p *status.NodeInput) {
	leases := ld.Table.Leases()
	ld.Cluster().Read(func(v machines.View) { p = NodeInputIn(v, leases) })
	return p
}

// NodeInputIn returns the status.NodeInput for a cluster state and the leases of its nodes.
func NodeInputIn(v machines.View, leases map[string]lease.Seen) *status.NodeInput {
	return status.NewNodeInput(leases, v.Storage.Shared(), v.Members.State())
}

// CutOffHosts returns the running hosts that have no path to the primary of a volume that they use, by
// volume UUID. The caller must not modify the result.
func (ld *Leader) CutOffHosts() map[string][]string {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	return ld.mu.cutOff
}

func (ld *Leader) setCutOffHosts(hosts map[string][]string) {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	ld.mu.cutOff = hosts
}

// recordPaths commits the paths of hosts that the cluster state does not have yet.
func (ld *Leader) recordPaths(ctx context.Context, paths *placement.Paths) {
	if hosts := paths.Unrecorded(); len(hosts) > 0 {
		_, err := ld.Apply(ctx, storage.PathsAdd{Hosts: hosts})
		if err != nil && ctx.Err() == nil {
			ld.Log.Warn("cannot record the paths of hosts", zap.Error(err))
		}
	}
}

// nodesWithoutLoad returns the storage nodes without accounting for the volumes on them.
func (ld *Leader) nodesWithoutLoad() map[string]placement.StorageNode {
	leases := ld.Table.Leases()
	nodes := map[string]placement.StorageNode{}
	stopping := ld.Stopping()
	ld.Cluster().Read(func(v machines.View) {
		drained := drain.In(v)
		labels, evacuations := policy.LabelsIn(v), policy.EvacuationsIn(v)
		for _, r := range v.Members.State().List() {
			if r.Active() && r.Roles.Storage {
				w := leases[r.Name].Workers[string(ipc.Storage)]
				here := leases[r.Name].Left > 0 && !stopping[r.Name]
				here = here && drained[r.Name].IsZero() // a drained node gets no primaries and no new replicas
				here = here && !status.StorageUnmounted(leases[r.Name])
				s := placement.StorageNode{Node: r.Name, Space: leases[r.Name].Space, Largest: leases[r.Name].Room.Largest,
					Online: here && w.State != "down", Starting: here && w.State == "down"}
				s.Size, s.Domain = leases[r.Name].Room.Volumes.Size, placement.DomainOf(labels[r.Name])
				_, s.Evacuating = evacuations[r.Name]
				s.DiskFails = status.DiskFailure(leases[r.Name]) != ""
				s.LastResort = !drained[r.Name].IsZero() && leases[r.Name].Left > 0 && w.State == "serving" && !stopping[r.Name]
				nodes[r.Name] = s
			}
		}
	})
	return nodes
}

// volumeMaintenance is the state that maintainVolumes keeps between rounds.
type volumeMaintenance struct {
	placement.Planner
	records localnode.Records // as of the last check
	online  map[string]bool
	again   env.Boot
}

// maintenanceInterval is the interval at which the volumes are checked if nothing has changed.
const maintenanceInterval = 5 * time.Second

// maintainVolumes runs one round of automatic volume maintenance on the leader.
func (ld *Leader) maintainVolumes(ctx context.Context, t *volumeMaintenance) {
	now, records, online := ld.Clock.Now(), ld.Records(), map[string]bool{}
	nodes, view := ld.nodesWithoutLoad(), ld.nodeInput()
	for name, s := range nodes {
		online[name] = s.Online
	}
	paths := placement.NewPaths(view)
	ld.setCutOffHosts(t.Observe(now, paths))
	defer ld.recordPaths(ctx, paths)
	if records == t.records && maps.Equal(online, t.online) && !t.Waits && now < t.again {
		return
	}
	t.records, t.online, t.again = records, online, now.Add(maintenanceInterval)

	t.Gate, t.Format = ld.ErasureGate(), ld.Format()
	commands, removals := t.Next(now, placement.StorageNodes(nodes, view.Storage.Volumes))
	for _, h := range t.Handovers {
		ld.Event("volume.handover", h.Why+"; handing volume "+h.Volume+" over to "+h.Node,
			map[string]any{"volume": h.Volume, "node": h.Node})
	}
	for _, o := range removals {
		cctx, cancel := context.WithTimeout(ctx, ld.Config.Times().TTL)
		_, err := erasure.Perform(cctx, ld.Host, ld.ErasureGate, o)
		cancel()
		if err != nil && ctx.Err() == nil && !erasure.IsWithheld(err) {
			ld.Log.Warn("cannot remove a replaced replica", zap.Error(err))
		}
	}
	for _, c := range commands {
		cctx, cancel := context.WithTimeout(ctx, ld.Config.Times().TTL)
		_, err := ld.Apply(cctx, c)
		cancel()
		if err != nil && ctx.Err() == nil {
			ld.Log.Warn("automatic volume maintenance failed", zap.Any("command", c), zap.Error(err))
		}
	}
}

// DrainTime limits how long a stopping node waits for its volumes to be moved away. It is also how
// long no volumes are placed on that node.
const DrainTime = 10 * time.Second

// Drain records that a node is about to stop. No volumes are placed on it while Stopping lists it.
func (ld *Leader) Drain(node string) {
	rec, _ := ld.Record(node)
	ld.mu.Lock()
	defer ld.mu.Unlock()
	if ld.mu.draining == nil {
		ld.mu.draining = map[string]cleanStopDeadline{}
	}
	ld.mu.draining[node] = cleanStopDeadline{rec.Incarnation, ld.Clock.Now().Add(DrainTime)}
}

// Stopping returns the set of nodes for which Drain was called within the last DrainTime, except
// those that have been admitted again since.
func (ld *Leader) Stopping() map[string]bool {
	ld.mu.Lock()
	now, nodes := ld.Clock.Now(), map[string]bool{}
	maps.DeleteFunc(ld.mu.draining, func(_ string, d cleanStopDeadline) bool { return now > d.end })
	draining := maps.Clone(ld.mu.draining)
	ld.mu.Unlock()
	for node, d := range draining {
		if rec, _ := ld.Record(node); rec.Incarnation == d.incarnation {
			nodes[node] = true
		}
	}
	return nodes
}
