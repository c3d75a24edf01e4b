package volumes

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// ApplyVolume commits a storage worker's request (ipc.VolumeRequest) to the Raft log. The request
// concerns a volume of which the worker's node has or had a replica.
func (m *Admin) ApplyVolume(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	if q.Kind == ipc.VolumeAges {
		return m.recordAges(ctx, from, q)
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
	var ok, gone bool
	m.Cluster().Read(func(w machines.View) {
		v, ok = w.Storage.Volume(b.UUID)
		gone = w.Storage.Gone(b.UUID)
	})
	switch {
	case gone && q.Kind == ipc.VolumeRemoved:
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
func (m *Admin) delayChange(v *storage.Volume, from string, b *ipc.VolumeRequest) error {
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
func (m *Admin) missesMostVoters() bool {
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
func (m *Admin) workerResponds(node string) bool {
	w := m.Storage().Workers[node]
	return w != nil && w.Incarnation != "" && m.Table.Leases()[node].Left > m.Config.Times().TTL/2
}

// mayBeRunning reports whether a node has a lease, or may not have reported to this leader yet.
func (m *Admin) mayBeRunning(node string) bool {
	return m.Table.Leases()[node].Left > 0 || m.Table.TimeAsLeader() < m.Config.Times().TTL
}

// MaxSize is the largest size of a volume: 8 PiB, or 2^44 blocks of 512 bytes.
const MaxSize = 1 << 53

const maxReplicas = status.MaxReplicas

// checkSize returns an error if size is not a valid volume size.
func checkSize(size int64) error {
	if size > 0 && size <= MaxSize {
		return nil
	}
	err := api.Errorf(api.CodeUsage, "", "invalid size %d: must be between 1 byte and 8 PiB", size)
	if size > MaxSize {
		err.Reason = api.ReasonTooLarge
	}
	return err
}

func roundUp(size int64, block int) int64 {
	return (size + int64(block) - 1) / int64(block) * int64(block)
}

// VotersIn returns the part of the cluster status that describes the nodes and their votes.
func VotersIn(p status.View) *api.Status {
	nodes := status.Nodes(p)
	return &api.Status{Nodes: nodes, Quorum: status.Quorum(p, nodes)}
}

// voteWarning returns a warning if multiple replicas do not improve availability because the
// cluster loses quorum with the first failed node. It counts nodes that have just joined, because
// they get their vote within seconds.
func voteWarning(s *api.Status, replicas int) string {
	q := &s.Quorum
	if replicas < 2 || q.Survives > 0 || len(q.Voters)+len(status.PendingVoters(s)) > 2 {
		return ""
	}
	return fmt.Sprintf("the volume has %d replicas, but cannot fail over yet: the cluster has %d votes and needs "+
		"three to keep quorum when a node fails; add a third node, which may be a witness (clusteradm token create), "+
		"or set up an arbiter (clusteradm quorum two-node)", replicas, len(q.Voters))
}

// Served reports whether the primary has reported that it is serving the volume.
func (m *Admin) Served(id, primary string) bool {
	r := m.Table.Leases()[primary].Report(id)
	return r != nil && r.State == "serving"
}

// waitVolume returns when the replicas of a new volume exist and the volume is served. If atLeast
// is not 0, it stops waiting for a node that has failed, as long as that many replicas remain.
func (m *Admin) waitVolume(ctx context.Context, id string, atLeast int) error {
	for {
		_, _, next := m.Cluster().Changed()
		var v storage.Volume
		var ok bool
		m.Cluster().Read(func(w machines.View) { v, ok = w.Storage.Volume(id) })
		switch {
		case !ok:
			return api.Errorf(api.CodeNotFound, "clusteradm volume list", "the volume was deleted while it was being created")
		case v.State == storage.Ready && m.Served(v.Config.UUID, v.Config.Primary):
			return nil
		case atLeast > 0 && v.ReadyWith(atLeast):
			if _, err := m.Apply(ctx, storage.VolumeReady{UUID: id, Epoch: v.Config.Epoch, AtLeast: atLeast}); err != nil {
				return err
			}
			continue
		}
		if node, why := m.storeFailed(&v); why != "" {
			next := advice.Run("node show %s", node)
			if v.IsReserved() {
				next = "check the free space with clusteradm node capacity, or omit --reserve"
			}
			if !m.undoCreation(&v) {
				next = advice.Run("volume delete %s", v.Name)
			}
			return api.Errorf(api.CodeConflict, next, "%s cannot serve volume %s: %s", node, v.Name, why)
		}
		select {
		case <-next:
		case <-time.After(20 * time.Millisecond): // reports arrive with lease renewals, not through the Raft log
		case <-ctx.Done():
			return api.Errorf(api.CodeTimeout, advice.Run("volume show %s", v.Name),
				"volume %s was added to the cluster state, but node %s has not created its backing store yet", v.Name,
				status.AwaitedCreator(&v))
		}
	}
}

func (m *Admin) volumeDelete(ctx context.Context, who api.Principal, req api.VolumeDelete) (api.Done, error) {
	if req.Now {
		if err := who.Require(api.RoleAdmin, "erase a volume immediately"); err != nil {
			return api.Done{}, err
		}
	}
	v, err := m.findVolume(who, req.Name)
	if err != nil {
		return api.Done{}, err
	}
	id := v.Config.UUID
	var keep *storage.Keep
	if !req.Now {
		keep = m.keepFor(who)
	}
	if _, err := m.Erase(ctx, deletionOrder(who, &v, keep)); err != nil {
		return api.Done{}, m.explainInUse(who, &v, err)
	}
	// Wait until the primary confirms that it has drained the I/O. The record is then removed, and
	// the replicas are erased or retained.
	for {
		_, _, next := m.Cluster().Changed()
		if left := m.Storage().Volumes[id]; left == nil || !status.SeesVolume(who, left) {
			return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(),
				Message: "volume " + v.Name + " was deleted" + m.undeleteHint(who, id)}, nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			next := advice.Run("volume show %s", v.Name)
			if rec, _ := m.Record(v.Config.Primary); !rec.Active() {
				next = storage.NextReset(v.Config.Primary)
			}
			return api.Done{}, api.Errorf(api.CodeTimeout, next,
				"volume %s is marked for deletion, but cannot be deleted until its primary %s confirms that all I/O "+
					"has stopped", v.Name, v.Config.Primary)
		}
	}
}

// volumeRoutes registers the handlers for volumes and their replicas.
func (m *Admin) volumeRoutes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListVolumes, m.listVolumes)
	httpapi.Read(mux, api.RouteGetCapacity, m.capacity)
	httpapi.Read(mux, api.RouteGetDefaults, m.showDefaults)
	httpapi.Change(mux, api.RouteSetDefaults, m.setDefaults)
	httpapi.Change(mux, api.RouteLabelVolume, Queued(m, OfVolume(m, m.volumeLabels)))
	httpapi.Change(mux, api.RouteRenameVolume, Queued(m, OfVolume(m, m.volumeRename)))
	httpapi.Read(mux, api.RouteGetVolume, m.getVolume)
	httpapi.Change(mux, api.RouteCreateVolume, Queued(m, m.volumeCreate))
	httpapi.Change(mux, api.RouteDeleteVolume, Queued(m, m.volumeDelete))
	m.replicaRoutes(mux)
	m.deletedRoutes(mux)
	m.replicaFileRoutes(mux)
}

// thinWarning returns the result of placement.ThinWarning for a volume that is stored in its nodes'
// own volume directories. The argument had is the previous size in bytes.
func (m *Admin) thinWarning(v *api.Volume, had int64) string {
	if v.Store != "" || v.Reserved {
		return ""
	}
	spots, _ := m.Lead.StorageNodes()
	return placement.ThinWarning(spots, v.Replicas, had, v.Size)
}
