package storage

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithDeleted is the first cluster format in which a deleted volume can be undeleted. In
// earlier formats, a volume is erased when it is deleted.
const FormatWithDeleted = 2

// formatWithShortDeleted is the first cluster format in which a deleted volume counts the replicas that it
// loses with their nodes (Volume.Short).
const formatWithShortDeleted = 4

// formatWithKeptOrigins is the first cluster format that sets Kept.NeedsOrigin.
const formatWithKeptOrigins = 4

// FormatWithKeptReservations is the first cluster format in which a deleted volume keeps its SCSI
// reservations, so that a host that they exclude cannot write after an undeletion.
const FormatWithKeptReservations = 4

// Deleted is the state of a volume that can be undeleted (State.Deleted). No node serves the
// volume, and its replicas remain as they were when they were closed.
const Deleted VolumeState = "deleted"

// Keep specifies how long a deleted volume can be undeleted.
type Keep struct {
	At time.Time `json:"at"` // time of the deletion
	// Until is the time at which the volume is erased. If it is zero, the volume is kept until an
	// operator erases it.
	Until time.Time `json:"until,omitzero"`
}

// Kept describes a deletion that can be undone.
type Kept struct {
	Keep
	// Index is the Raft log index that identifies this deletion. It is needed because a volume may
	// be undeleted and deleted again.
	Index uint64 `json:"index,omitempty"`
	// Left is the node that held the last in-sync replica and has left the cluster, if any.
	Left string `json:"left,omitempty"`
	// NeedsOrigin is set if the volume is an unfinished clone, whose snapshot is kept for an undeletion.
	NeedsOrigin bool `json:"needs_origin,omitempty"`
}

// VolumeUndelete restores a deleted or hidden volume under Name, with its data and identity. The restored
// volume has no LUNs. Value: Volume.
type VolumeUndelete struct {
	Request string `json:"request"`
	UUID    string `json:"uuid"`
	Name    string `json:"name"`
	// Node becomes the primary if the backing store is shared, because the previous primary may
	// have left the cluster.
	Node string `json:"node,omitempty"`
}

// VolumePurge makes the nodes erase the replicas of a deleted volume. Index must equal Kept.Index.
// Value: Gone.
type VolumePurge struct {
	UUID  string `json:"uuid"`
	Index uint64 `json:"index"`
}

// FSMKind implements fsm.Command.
func (VolumeUndelete) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindVolumeUndelete, 1 }
func (VolumePurge) FSMKind() (fsm.ID, uint16, uint32)    { return fsm.Storage, kindVolumePurge, 1 }

// Validate implements fsm.Validator.
func (c *VolumeRemove) Validate() error {
	if k := c.Keep; k != nil && (k.At.IsZero() || !k.At.Before(k.Until)) {
		return fmt.Errorf("remove volume %s: the deletion time %v must be set and be before the end of the "+
			"retention period, %v", c.UUID, k.At, k.Until)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *VolumeUndelete) Validate() error {
	if err := validName("volume", c.Name); err != nil {
		return err
	}
	return needRequest("undelete volume", c.Request)
}

// ListDeleted returns the volumes that can be undeleted, oldest deletion first.
func (s *State) ListDeleted() []Volume {
	out := make([]Volume, 0, len(s.Deleted))
	for _, v := range s.Deleted {
		out = append(out, v.Clone())
	}
	slices.SortFunc(out, func(a, b Volume) int {
		return cmp.Or(cmp.Compare(a.Kept.Index, b.Kept.Index), cmp.Compare(a.Config.UUID, b.Config.UUID))
	})
	return out
}

// MadeBy returns the UUID of the volume that a request created or undeleted, or "" if there is
// none.
func (s *State) MadeBy(request string) string {
	for id, v := range s.Volumes {
		if v.Request == request {
			return id
		}
	}
	return ""
}

// setRetention records how long a volume that is being removed will be retained. A volume that
// never became ready has no data to retain. A request to erase immediately also overrides an
// earlier request to retain the volume.
func (v *Volume) setRetention(c *VolumeRemove) {
	switch {
	case c.Keep == nil || v.State == Creating:
		v.Kept = nil
	case v.State != Removing:
		v.Kept = &Kept{Keep: *c.Keep}
		if c.IfHidden && v.MaybeUndeleted {
			v.Kept.Until = time.Time{}
		}
	}
}

// retainDeleted stores a removed volume in State.Deleted.
func (m *Machine) retainDeleted(index uint64, v *Volume) {
	k := *v.Kept
	k.Index, k.NeedsOrigin = index, len(v.Filling) > 0 && m.format() >= formatWithKeptOrigins
	if v.IsHidden() {
		v.setName(index, v.DeletedName)
		v.DeletedName, v.MaybeUndeleted = "", false
	}

	// Clear the request ID, so that the request that created this volume may now create another.
	v.Kept, v.State, v.Changed, v.Request = &k, Deleted, index, ""
	if m.s.Deleted == nil {
		m.s.Deleted = map[string]*Volume{}
	}
	m.s.Deleted[v.Config.UUID] = v
}

// IsDeleted reports whether a volume is in State.Deleted. Call it inside fsm.FSM.View.
func (m *Machine) IsDeleted(uuid string) bool { return m.s.Deleted[uuid] != nil }

// dropDeleted removes a volume from State.Deleted after it was purged or undeleted.
func (m *Machine) dropDeleted(uuid string) {
	if delete(m.s.Deleted, uuid); len(m.s.Deleted) == 0 {
		m.s.Deleted = nil // an empty map is always nil, as after a snapshot
	}
}

// purge marks the replicas of a deleted volume for erasure.
func (m *Machine) purge(index uint64, v *Volume) *Gone {
	g := v.gone(index)
	m.s.Gone[v.Config.UUID] = g
	m.dropDeleted(v.Config.UUID)
	m.reserved.VolumeGone(v.Config.UUID)
	return g
}

// gone returns the Gone record of v. It lists every node that has a replica, or had one and may not
// have erased it yet.
func (v *Volume) gone(index uint64) *Gone {
	return &Gone{Name: v.Name, Epoch: v.Config.Epoch, Index: index,
		Members: append(v.Config.Members(), slices.Sorted(maps.Keys(v.Dropped))...)}
}

const opUndelete = "undelete volume"

func nameTakenSinceDeletion(c *VolumeUndelete) error {
	return &fsm.Error{Kind: fsm.KindExists, Op: opUndelete, Object: c.Name, Why: "another volume now has this name",
		Next: "run " + advice.Run("volume recover %s --from %s --as NAME", c.Name, c.UUID)}
}

func (m *Machine) volumeUndelete(index uint64, c *VolumeUndelete) (any, error) {
	const op = opUndelete
	made, err := m.volumeOfRequest(op, c.Request, c.Name)
	if err != nil {
		return nil, err
	}
	if made != nil {
		return made.Clone(), nil
	}
	if v := m.s.Volumes[c.UUID]; v != nil && v.IsHidden() && v.State == Ready {
		return m.unhide(index, v, c)
	}
	old := m.s.Deleted[c.UUID]
	switch {
	case old == nil:
		return nil, notDeleted(op, c.UUID)
	case old.Kept.Left != "" && (m.format() < clusterformat.Recovery || !m.members.IsStorage(old.Kept.Left)):
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: old.Name,
			Why: "the only in-sync replica was on " + old.Kept.Left + ", which has left the cluster"}
	}
	if err := m.s.CheckOriginKept(old); err != nil {
		return nil, err
	}
	if x := m.s.VolumeByName(c.Name); x != nil {
		return nil, nameTakenSinceDeletion(c)
	}

	// The volume must not count against the quota twice, as a deleted volume and as a new one.
	delete(m.s.Deleted, c.UUID)
	err = m.checkQuota(op, c.Name, old.Owner, old.requestedSize(), false)
	m.s.Deleted[c.UUID] = old
	if err != nil {
		return nil, err
	}

	v := old.Clone()
	v.Name, v.State, v.Kept, v.Request = c.Name, Ready, nil, c.Request

	// The previous primary has closed the volume, so the members start as they would after all of
	// them had stopped.
	n := v.Config.Clone()
	n.Incarnation = ""
	if c.Node != "" && c.Node != n.Primary && v.Reaches() {
		v.moveTo(index, c.Request, c.Node)
	} else {
		v.changeTo(index, c.Request, n)
	}
	m.s.Volumes[c.UUID] = &v
	m.dropDeleted(c.UUID)
	return v.Clone(), nil
}

func (m *Machine) volumePurge(index uint64, c *VolumePurge) (any, error) {
	const op = "erase volume"
	if g := m.s.Gone[c.UUID]; g != nil {
		return cloneGone(g), nil
	}
	v := m.s.Deleted[c.UUID]
	switch {
	case v == nil:
		return nil, notDeleted(op, c.UUID)
	case v.Kept.Index != c.Index:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name,
			Why: "the volume was undeleted and deleted again in the meantime"}
	}
	return cloneGone(m.purge(index, v)), nil
}

func notDeleted(op, uuid string) error {
	return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: uuid, Why: "no such deleted volume",
		Next: "run clusteradm volume list --deleted"}
}

// purgeOverwritten purges the deleted volumes whose backing store the new volume n reuses.
func (m *Machine) purgeOverwritten(index uint64, n *NewVolume) {
	for _, v := range m.s.Deleted {
		if n.LV != "" && n.LV == v.LV || v.usesStore(n.Store, n.Config.Primary) {
			m.purge(index, v)
		}
	}
}

// dropNodeFromDeleted removes a node that has left the cluster from the deleted volumes, so that
// its replicas are not used if it returns. A volume whose only in-sync replica was on that node can
// no longer be undeleted.
func (m *Machine) dropNodeFromDeleted(index uint64, node string) {
	for id, old := range m.s.Deleted {
		if !slices.Contains(old.Config.Members(), node) || old.Kept.Left != "" || old.Reaches() {
			continue
		}
		v := old.Clone()
		m.s.Deleted[id] = &v
		if slices.Equal(v.Config.ISR, []string{node}) {
			v.Kept.Left = node
			continue
		}
		if m.format() >= formatWithShortDeleted {
			m.replicaRemoved(&v, node)
		}
		v.dropDeletedReplica(index, node)
	}
}

// dropDeletedReplica removes a replica of a deleted volume, which must have another in-sync replica.
func (v *Volume) dropDeletedReplica(index uint64, node string) {
	n := v.Config.Clone()
	n.ISR = slices.DeleteFunc(n.ISR, func(s string) bool { return s == node })
	n.Others = slices.DeleteFunc(n.Others, func(o replica.Other) bool { return o.Node == node })
	if n.Primary == node {
		n.Primary, n.Incarnation = n.ISR[0], ""
	}
	v.without(index, fmt.Sprintf("left@%d", index), node, n)
}

// DeletedReplicaRemove makes one node erase its replica of a deleted volume, which can still be undeleted from its
// other replicas. Index must equal Kept.Index. Value: nil.
type DeletedReplicaRemove struct {
	UUID  string `json:"uuid"`
	Index uint64 `json:"index"`
	Node  string `json:"node"`
}

// FSMKind implements fsm.Command.
func (DeletedReplicaRemove) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Storage, kindDeletedReplicaRemove, 1
}

// SurvivesWithout reports whether the volume has a replica on node, and another replica that certainly has all data.
func (v *Volume) SurvivesWithout(node string) bool {
	return v.isMember(node) && !v.Unproven() && !v.Config.RolledBack() &&
		slices.ContainsFunc(v.Config.ISR, func(n string) bool { return n != node && !v.IsFilling(n) })
}

func (c *DeletedReplicaRemove) apply(m *Machine, index uint64) (any, error) {
	const op = "erase a replica of deleted volume"
	old := m.s.Deleted[c.UUID]
	switch {
	case old == nil:
		return nil, notDeleted(op, c.UUID)
	case old.Kept.Index != c.Index || !old.SurvivesWithout(c.Node):
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: old.Name, Why: "the volume has changed in the meantime"}
	}
	v := old.Clone()
	v.Short++
	v.dropDeletedReplica(index, c.Node)
	m.s.Deleted[c.UUID] = &v
	return nil, nil
}
