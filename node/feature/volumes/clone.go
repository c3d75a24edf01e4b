package volumes

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// byClone is Snapshot.By of the temporary snapshot through which a volume is cloned.
const byClone = "clone"

// cloneFeature returns the worker request, the leader task and the status entries of clones.
func (m *Creator) cloneFeature() feature.Feature {
	return feature.Feature{
		Erasures:       func(p status.View) []erasure.Order { return leftCloneSnapshots(p.Storage, p.Now) },
		WorkerRequests: feature.All(m.applyFilled, ipc.CloneFilled),
		LeaderTasks:    []leader.Task{m.InfrequentTask("remove the temporary snapshots of clones", m.sweepCloneSnapshots)},
		Problems:       status.CloneProblems,
		Tasks:          status.CloneTasks,
	}
}

func (m *Creator) applyFilled(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var b ipc.VolumeRequest
	if err := json.Unmarshal(q.Body, &b); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
	}
	res, err := m.Apply(ctx, storage.CloneFilled{UUID: b.UUID, Node: from})
	if v := m.Storage().Volumes[b.UUID]; err == nil && v != nil && v.Origin == nil && v.Changed == res.Index {
		m.Event("volume.cloned", "volume "+v.Name+" no longer depends on its source", map[string]any{"volume": v.Name})
	}
	return res.Index, err
}

// openSource makes sure that the snapshot of a new clone exists and can be read. The caller calls
// release when the clone has been recorded or refused.
func (m *Creator) openSource(ctx context.Context, c *creation) (release func(), err error) {
	release = func() {}
	if c.Source == nil {
		return release, nil
	}
	if c.source == nil {
		return nil, api.Errorf(api.CodeConflict, "repeat the request", "volume %s was deleted during the request", c.Name)
	}
	p := m.View(ctx)
	if s := c.source; s.SnapshotName == "" {
		request := uuid.NewString()
		s.Snapshot, err = snapshots.Take(ctx, &m.Deps, storage.SnapshotCreate{Request: request, Volumes: []string{s.Volume},
			Name: "clone-" + request[:8], Purpose: storage.ForCopy, By: byClone})
		if err != nil {
			return nil, err
		}
		release = func() { m.removeCloneSnapshot(ctx, s.Volume, s.Snapshot) }
	}
	// If the snapshot is gone, the state machine refuses the clone.
	if s := m.Storage().SnapshotOf(&c.source.Origin); s != nil {
		if c.near = status.OnlineHolders(&p.LeaseInput, c.source.Volume, s); len(c.near) == 0 {
			release()
			return nil, api.Errorf(api.CodeRefused, "clusteradm node list",
				"create volume %s: none of the nodes that have the snapshot is online", c.Name).WithReason(api.ReasonNoNodes)
		}
	}
	return release, nil
}

// removeCloneSnapshot hides a temporary snapshot. Its data stays for as long as a clone pins it.
func (m *Creator) removeCloneSnapshot(ctx context.Context, volume string, id uint64) {
	if err := snapshots.RemoveTemporary(ctx, &m.Deps, volume, id, cloneSourceReason); err != nil && ctx.Err() == nil {
		m.Log.Warn("cannot remove the temporary snapshot of a clone yet", zap.String("volume", volume), zap.Error(err))
	}
}

const cloneSourceReason = "it was only the source of a clone"

// sweepCloneSnapshots removes the temporary snapshots of interrupted requests.
func (m *Creator) sweepCloneSnapshots(ctx context.Context) {
	for _, o := range leftCloneSnapshots(m.Storage(), m.Clock.Wall()) {
		if _, err := m.Erase(ctx, o); err != nil && ctx.Err() == nil && !erasure.IsWithheld(err) {
			m.Log.Warn("cannot remove the temporary snapshot of a clone yet", zap.Error(err))
		}
	}
}

// leftCloneSnapshots returns the orders for the snapshots of interrupted requests. After a restore, a
// clone that has yet to be adopted may read a snapshot that is not pinned. Such a snapshot therefore
// waits at the gate, and stays if it has no request ID, because it was found after the restore.
func leftCloneSnapshots(state *storage.State, now time.Time) (out []erasure.Order) {
	for _, v := range state.Volumes {
		for i := range v.Snapshots {
			switch s := &v.Snapshots[i]; {
			case s.Purpose != storage.ForCopy || s.By != byClone || !s.Usable():
			case state.Pins().Has(v, s.ID):
				out = append(out, erasure.Snapshot(erasure.Temporary, v, s, cloneSourceReason))
			case s.Request != "" && now.Sub(s.Created) > httpapi.Timeout+time.Minute:
				out = append(out, erasure.Snapshot(erasure.Automatic, v, s, cloneSourceReason))
			}
		}
	}
	return out
}

// preferredNodes returns the nodes that the user named, or else up to n nodes that have the snapshot
// of a clone. It leaves out a node that may be too full if enough others are not.
func (c *creation) preferredNodes(spots []placement.StorageNode, n int) []string {
	if len(c.nodes) > 0 || len(c.near) == 0 {
		return c.nodes
	}
	able := slices.DeleteFunc(slices.Clone(spots), func(s placement.StorageNode) bool { return !s.Online || s.Evacuating })
	roomy := slices.DeleteFunc(slices.Clone(able), func(s placement.StorageNode) bool { return s.Space < c.source.Size })
	if len(roomy) >= n && !c.source.ReadOnly {
		able = roomy
	}
	able = slices.DeleteFunc(able, func(s placement.StorageNode) bool { return !slices.Contains(c.near, s.Node) })
	nodes, _ := placement.Choose(able, nil, min(n, len(able)), c.Size) // after an error, any node may be chosen
	return nodes
}

// prepareSource finds the source of a clone, and fills in the settings that the clone inherits.
func (c *creation) prepareSource(s *storage.State) error {
	if c.Source.Volume == "" {
		return api.Errorf(api.CodeUsage, "", "create volume %s: the source must name a volume", c.Name)
	}
	// A repeated request must succeed even if the source has been deleted since.
	if old := cmp.Or(s.Volumes[s.MadeBy(c.RequestID)], s.VolumeByName(c.Name)); old != nil {
		if !c.who.Sees(old.Owner) {
			_, err := c.repeats(s)
			return err
		}
		c.inherit(old, old.Config.Size)
		return nil
	}
	from := s.FindVolumeFor(c.who.Tenant, c.Source.Volume)
	if from == nil || !c.who.Sees(from.Owner) || c.Source.Snapshot == "" && !status.SeesVolume(c.who, from) {
		return status.VolumeNotFound(c.Source.Volume)
	}
	c.source = &storage.Source{Origin: storage.Origin{Volume: from.Config.UUID, ReadOnly: c.Source.ReadOnly},
		Size: from.Config.Size, VolumeName: from.Name}
	if err := c.findSnapshot(s, from); err != nil {
		return err
	}
	c.inherit(from, c.source.Size)
	switch size := roundUp(min(c.Size, MaxSize), from.Config.BlockSize); {
	case c.BlockSize != from.Config.BlockSize:
		return api.Errorf(api.CodeUsage, "omit the block size",
			"invalid block size %d: a clone of %s must have %d", c.BlockSize, from.Name, from.Config.BlockSize)
	case size < c.source.Size:
		return api.Errorf(api.CodeUsage, "omit --size",
			"invalid size %d: a clone must not be smaller than its source, which has %d bytes", c.Size, c.source.Size).
			WithReason(api.ReasonTooSmall)
	case size > c.source.Size && c.Source.ReadOnly:
		return api.Errorf(api.CodeUsage, "omit the size",
			"invalid size %d: a read-only view must have the size of its snapshot, %d bytes", c.Size, c.source.Size)
	}
	return nil
}

// findSnapshot sets the snapshot of c.source, or checks that a temporary one can be taken.
func (c *creation) findSnapshot(s *storage.State, from *storage.Volume) error {
	name := c.Source.Snapshot
	switch {
	case from.IsView():
		return api.Errorf(api.CodeRefused, advice.Run("snapshot list %s", from.Source.VolumeName),
			"volume %s is a read-only view; clone its snapshot instead", from.Name)
	case name == "" && from.Origin != nil:
		return api.Errorf(api.CodeConflict, advice.Run("volume wait %s", from.Name),
			"volume %s cannot be cloned until it has finished copying its own source", from.Name)
	case name == "":
		return nil
	}
	_, x, err := snapshots.FindReady(s, c.who, from.Config.UUID, name)
	if err == nil {
		c.source.Snapshot, c.source.SnapshotName, c.source.Size = x.ID, x.Name, x.Size
	}
	return err
}

func (c *creation) inherit(from *storage.Volume, size int64) {
	c.sourceOwner = from.Owner
	c.Size, c.BlockSize = cmp.Or(c.Size, size), cmp.Or(c.BlockSize, from.Config.BlockSize)
	s := storage.Settings{Integrity: c.Integrity, Encrypted: c.Encrypted}.Inherit(storage.OnClone, from.Settings())
	c.Integrity, c.Encrypted = s.Integrity, s.Encrypted
	c.Replicas = cmp.Or(c.Replicas, min(len(from.Config.Members())-len(from.Replacing), maxReplicas))
}

// sourceDifferences describes how the source of v differs from the request.
func (c *creation) sourceDifferences(s *storage.State, v *storage.Volume) []string {
	has, wanted := v.Source, c.Source
	switch {
	case has == nil && wanted == nil:
		return nil
	case has == nil:
		return []string{"it is not a clone"}
	case wanted == nil:
		return []string{"it is a clone"}
	case has.ReadOnly != wanted.ReadOnly:
		return []string{fmt.Sprintf("read_only is %v, not %v", has.ReadOnly, wanted.ReadOnly)}
	}
	same := wanted.Volume == has.Volume || wanted.Volume == has.VolumeName
	if from := s.FindVolumeFor(c.who.Tenant, wanted.Volume); from != nil { // either name may have been reused
		x := from.SnapshotNamed(wanted.Snapshot)
		same = from.Config.UUID == has.Volume && (x == nil || x.ID == has.Snapshot)
	}
	if !same || wanted.Snapshot != has.SnapshotName && wanted.Snapshot != status.SnapshotID(has.Snapshot) {
		return []string{"it was cloned from another source"}
	}
	return nil
}

// awaitSources waits for at most one lease period while the source of a clone in the group of v seems offline
// although an active node has it. A new leader knows of that node only after its first renewal.
func (m *Catalog) awaitSources(ctx context.Context, v *storage.Volume) {
	ids := []string{v.Config.UUID}
	for _, g := range m.Storage().Groups() {
		if slices.Contains(g.Volumes, v.Config.UUID) {
			ids = g.Volumes
		}
	}
	ctx, cancel := context.WithTimeout(ctx, m.Config.Times().TTL)
	defer cancel()
	m.AwaitVolume(ctx, v.Config.UUID, func(*storage.Volume) bool {
		p := m.ReplicaInput()
		isExpected := func(node string) bool {
			record, _ := m.Record(node)
			return record.Active() && !p.Leases[node].Renewed
		}
		return !slices.ContainsFunc(ids, func(id string) bool {
			x := p.Storage.Volumes[id]
			if x == nil || !status.IsSourceOffline(p, x) {
				return false
			}
			s := p.Storage.SnapshotOf(x.Origin)
			return s != nil && slices.ContainsFunc(s.Nodes, isExpected)
		})
	})
}
