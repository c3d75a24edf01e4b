package volumes

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Recorder commits the changes that storage workers request to the records of their volumes, and publishes the events
// about them.
type Recorder struct {
	localnode.Base
	Raft  *raftlog.Node
	Table *lease.Table
	Lead  *leader.Leader

	// survivors delays the changes of replicas that would split a group.
	survivors placement.SurvivorGuard
	// isolation delays the changes that a replica requests although it is cut off.
	isolation placement.IsolationGuard
	// ownDrops limits the delay of the primaries on a leader that misses most voters.
	ownDrops placement.DelayLimit
}

// ApplyVolume commits a storage worker's request (ipc.VolumeRequest) to the Raft log. The request
// concerns a volume of which the worker's node has or had a replica.
func (m *Recorder) ApplyVolume(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	if q.Kind == ipc.VolumeAges {
		return m.recordAges(ctx, from, q)
	}
	if q.Kind == ipc.VolumeTombstones {
		return m.confirmErasures(ctx, from, q)
	}
	var b ipc.VolumeRequest
	if err := json.Unmarshal(q.Body, &b); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
	}
	if q.Kind == ipc.VolumeErased { // accepted even if the volume no longer exists
		res, err := m.Apply(ctx, storage.ReplicaErased{UUID: b.UUID, Node: from, Epoch: b.Epoch})
		return res.Index, err
	}
	if q.Kind == ipc.VolumeRead {
		// A worker receives a new state only when the state has changed, so return the index of the
		// last change for the worker to wait for.
		i, err := m.Raft.ReadIndex(ctx)
		if err == nil {
			err = m.Cluster().Wait(ctx, i)
		}
		var last uint64
		m.Cluster().Read(func(w machines.View) { last = w.Storage.LastChange() })
		return last, err
	}
	var v storage.Volume
	var ok bool
	m.Cluster().Read(func(w machines.View) { v, ok = w.Storage.Volume(b.UUID) })
	switch {
	case !ok && q.Kind == ipc.VolumeRemoved: // a repeated request, which may arrive after the tombstone has ended
		return m.Cluster().Index(), nil
	case !ok:
		return 0, api.Errorf(api.CodeNotFound, "", "volume %q not found", b.UUID)
	case !slices.Contains(v.Config.Members(), from):
		return 0, api.Errorf(api.CodeConflict, "",
			"node %s sent a request for volume %s, but has no replica of that volume", from, v.Name)
	case q.Kind == ipc.VolumeNewer, q.Kind == ipc.VolumeGrown && v.Store == "":
		return m.rebuildFromReport(ctx, &v, from, storage.ReplicaFacts{Size: b.Size, Label: b.Label})
	case v.Config.Primary != from &&
		(q.Kind == ipc.VolumeRemoved || q.Kind == ipc.VolumeGrown || q.Kind == ipc.VolumeWriteThrough):
		return 0, api.Errorf(api.CodeConflict, "",
			"node %s sent a request that only the primary of volume %s may send; the primary is %s", from, v.Name,
			v.Config.Primary)
	}
	var c fsm.Command
	switch q.Kind {
	case ipc.VolumeReady:
		c = storage.VolumeReady{UUID: b.UUID, Epoch: b.Epoch, Node: from}
	case ipc.VolumeCAS:
		if b.Config == nil || b.Config.UUID != b.UUID {
			return 0, api.Errorf(api.CodeUsage, "",
				"decode worker request %s: the replica configuration of volume %s is missing", q.Kind, b.UUID)
		}
		if err := m.delayChange(&v, from, &b); err != nil {
			return 0, err
		}
		c = storage.VolumeCAS{Request: b.Request, Epoch: b.Epoch, Config: *b.Config, By: from, LostWrites: b.LostWrites}
	case ipc.VolumeSettled:
		c = storage.LossSettle{UUID: b.UUID, Epoch: b.Epoch, Initiators: b.Settled, End: b.End}
	case ipc.VolumeRemoved:
		c = storage.VolumeRemoved{UUID: b.UUID, Epoch: b.Epoch}
	case ipc.VolumeGiven:
		c = storage.VolumeMove{Request: fmt.Sprintf("given@%d", b.Epoch), UUID: b.UUID, Epoch: b.Epoch,
			Node: v.Config.Preferred, By: from}
	case ipc.VolumeWriteThrough:
		c = storage.VolumeCache{UUID: b.UUID, WriteThrough: true}
	case ipc.VolumeGrown:
		if b.Size <= v.Config.Size {
			return m.Cluster().Index(), nil // the volume has already grown
		}
		c = storage.VolumeResize{UUID: b.UUID, Size: b.Size}
		m.Event("volume.resized",
			fmt.Sprintf("volume %s is being resized to %d bytes, because its backing store %s has grown from %d bytes",
				v.Name, b.Size, v.Store, v.Config.Size),
			map[string]any{"volume": v.Name, "size": b.Size})
	default:
		return 0, api.Errorf(api.CodeUsage, "", "unknown worker request %q", q.Kind)
	}
	res, err := m.Apply(ctx, c)
	if now, ok := res.Value.(storage.Volume); ok && err == nil && now.Config.Epoch == v.Config.Epoch+1 {
		m.emitConfigEvents(v.Name, &v.Config, &now.Config)
	}
	return res.Index, err
}

// delayChange returns an error if a replica must wait with its VolumeCAS, because it is better that other
// replicas continue.
func (m *Recorder) delayChange(v *storage.Volume, from string, b *ipc.VolumeRequest) error {
	dropsReplica := slices.ContainsFunc(v.Config.ISR, func(node string) bool { return !b.Config.InSync(node) })
	if dropsReplica && from == v.Config.Primary && from == m.Self().Node && m.missesMostVoters() &&
		m.ownDrops.Delays(m.Clock.Now(), ownDropDelayLeases*m.Config.Times().TTL) {
		return api.Errorf(api.CodeConflict, "", "change volume %s: delayed, because the lease renewals of most voters "+
			"do not reach %s, whose own link may be the faulty one", v.Name, from)
	}
	if b.Isolated {
		if err := m.isolation.Check(m.Clock.Now(), v, from, b.Config, m.workerResponds, m.Lead.Paths); err != nil {
			return err
		}
	}
	return m.survivors.Check(m.Clock.Now(), m.Storage(), b.Config, m.mayBeRunning)
}

// ownDropDelayLeases limits how long a leader that misses most voters delays its own primaries, in lease periods. It
// normally hands the leadership on before that.
const ownDropDelayLeases = 6

// missesMostVoters reports whether no majority of the voters is renewing its leases in time. If this leader can still
// commit, those voters are running, and only some of their packets get lost (SAFETY §1.55).
func (m *Recorder) missesMostVoters() bool {
	voters, leases, ttl := m.Raft.Configuration().Voters(), m.Table.Leases(), m.Config.Times().TTL
	late := 0
	for _, node := range voters {
		if r, _ := m.Record(node); node != m.Self().Node && r.Active() && leases[node].Left <= ttl/2 {
			late++
		}
	}
	return 2*late >= len(voters) && m.Table.TimeAsLeader() > ttl/2
}

// workerResponds reports whether a node has a storage worker and is renewing its lease. The lease of a node
// that has lost power is still valid when the replicas notice the loss, but less than half of it remains.
func (m *Recorder) workerResponds(node string) bool {
	w := m.Storage().Workers[node]
	return w != nil && w.Incarnation != "" && m.Table.Leases()[node].Left > m.Config.Times().TTL/2
}

// mayBeRunning reports whether a node has a lease, or may not have reported to this leader yet.
func (m *Recorder) mayBeRunning(node string) bool {
	return m.Table.Leases()[node].Left > 0 || m.Table.TimeAsLeader() < m.Config.Times().TTL
}
