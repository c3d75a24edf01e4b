package erasure

import (
	"fmt"
	"maps"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Basis is the authority on which data is erased. Only Automatic orders ever wait.
type Basis int

// The bases of an order.
const (
	// Automatic means that a policy has decided, such as a quota, a retention rule or self-healing.
	Automatic Basis = iota
	// Requested means that a user's command names the data and is waiting for the result.
	Requested
	// Temporary means that the data is a by-product of an operation, and was never given to a user.
	Temporary
	// LastResort means that the writes of hosts would otherwise fail.
	LastResort
)

// ByUser is the reason of a Requested order that needs no further explanation.
const ByUser = "a user requested it"

// Order is a decision to erase data. Its reason completes the phrase "erased, because".
type Order struct {
	basis   Basis
	reason  string
	command fsm.Command

	kind           api.ErasureKind
	volume         *storage.Volume
	node, snapshot string
	// repository and backup name the oldest of the backups that the order erases.
	repository, backup string
	// redundant marks a replica that is in sync. It has no data of its own, so no clock matters.
	redundant bool
	// outdated marks a replica that was once in sync, and no longer is.
	outdated bool

	event, text string // event is empty if no user knows of the data
	details     map[string]any
}

func newOrder(basis Basis, kind api.ErasureKind, v *storage.Volume, reason string, c fsm.Command) Order {
	return Order{basis: basis, kind: kind, volume: v, reason: reason, command: c}
}

func (o Order) announced(event, text string) Order {
	o.event, o.text = event, text
	if o.reason != ByUser {
		o.text += ", because " + o.reason
	}
	return o
}

// WithEvent returns the order with another text and additional data for its event.
func (o Order) WithEvent(text string, details map[string]any) Order {
	o.text, o.details = text, details
	return o
}

func (o Order) eventData() map[string]any {
	data := map[string]any{"volume": o.volume.Name, "uuid": o.volume.Config.UUID, "reason": o.reason}
	if o.node != "" {
		data["node"] = o.node
	}
	if o.snapshot != "" {
		data["snapshot"] = o.snapshot
	}
	maps.Copy(data, o.details)
	return data
}

// Replica returns the order to remove the replica of v from a node, which then erases it and its key.
// request is the ID under which the order may be repeated.
func Replica(basis Basis, v *storage.Volume, node, request, reason string) Order {
	o := newOrder(basis, api.EraseReplica, v, reason, storage.ReplicaRemove{Request: request, UUID: v.Config.UUID, Node: node})
	o.node, o.redundant = node, v.Config.InSync(node)
	if other := v.Config.Other(node); other != nil {
		o.outdated = other.State != core.NewCopy
	}
	return o.announced("replica.removed", "the replica of volume "+v.Name+" on "+node+" was removed")
}

// IfUnchanged returns an order of Replica that fails if the volume's replicas have changed since the
// decision (SAFETY §1.42).
func (o Order) IfUnchanged() Order {
	if c, ok := o.command.(storage.ReplicaRemove); ok {
		c.Epoch = o.volume.Config.Epoch
		o.command = c
	}
	return o
}

// AbsentReplica returns the automatic order to give up the replica of v on a node whose new data disk has no files
// of it. The volume then counts the replica as lost. The order fails if the volume's replicas have changed.
func AbsentReplica(v *storage.Volume, node string) Order {
	request := fmt.Sprintf("absent/%s/%d", node, v.Config.Epoch)
	o := Replica(Automatic, v, node, request, "the data disk of "+node+" has no files of it")
	o.command = storage.ReplicaRemove{Request: request, UUID: v.Config.UUID, Node: node, Epoch: v.Config.Epoch, Lost: true}
	return o
}

// Snapshot returns the order to remove a snapshot of v.
func Snapshot(basis Basis, v *storage.Volume, s *storage.Snapshot, reason string) Order {
	o := newOrder(basis, api.EraseSnapshot, v, reason, storage.SnapshotRemove{UUID: v.Config.UUID, ID: s.ID})
	o.snapshot = s.Name
	if !s.Listed() || s.Purpose == storage.ForSync {
		return o
	}
	return o.announced("snapshot.removed", "snapshot "+v.Name+"@"+s.Name+" was removed")
}

// Eviction returns the automatic order to erase the data of a snapshot, whose record stays as lost.
func Eviction(v *storage.Volume, s *storage.Snapshot, reason string) Order {
	why := "it was evicted, because " + reason
	o := newOrder(Automatic, api.EraseSnapshot, v, reason, storage.SnapshotRemove{UUID: v.Config.UUID, ID: s.ID, Why: why})
	o.snapshot = s.Name
	if s.Purpose != storage.ForSync {
		o.event, o.text = "snapshot.lost", "snapshot "+v.Name+"@"+s.Name+" is lost: "+why
	}
	return o
}

// Volume returns the order to delete v. If keep is set, the data stays until an order of Purge.
func Volume(basis Basis, v *storage.Volume, keep *storage.Keep, reason string) Order {
	o := newOrder(basis, api.EraseVolume, v, reason, storage.VolumeRemove{UUID: v.Config.UUID, Keep: keep})
	if keep != nil || v.IsView() || v.State == storage.Creating { // no data is erased
		return o
	}
	return o.announced("volume.erased", "volume "+v.Name+" is being erased")
}

// TenantVolume returns the order for a tenant's deletion of v, which erases no data. The volume is only
// hidden if it has manual snapshots.
func TenantVolume(v *storage.Volume, keep storage.Keep) Order {
	return newOrder(Requested, api.EraseVolume, v, ByUser, storage.VolumeRemove{UUID: v.Config.UUID, Keep: &keep, Hide: true})
}

// HiddenVolume returns the automatic order to finish the deletion of a hidden volume, whose data then stays
// until an order of Purge. It fails if the volume was undeleted meanwhile.
func HiddenVolume(v *storage.Volume, keep storage.Keep) Order {
	return newOrder(Automatic, api.EraseVolume, v, "its tenant has deleted it, and its last manual snapshot is gone",
		storage.VolumeRemove{UUID: v.Config.UUID, Keep: &keep, Hide: true, IfHidden: true}).
		announced("volume.hidden-deleted", "hidden volume "+v.Name+" is now the deleted volume "+v.DeletedName)
}

// UnfinishedLoad returns the order to erase a volume whose import or restore was given up. The state
// machine refuses it if hosts may have used the volume (SAFETY §9.11).
func UnfinishedLoad(v *storage.Volume) Order {
	return newOrder(Temporary, api.EraseVolume, v, "it was never completely loaded",
		storage.LoadChange{UUID: v.Config.UUID, Step: storage.LoadAbort}).announced("volume.erased", "volume "+v.Name+" is being erased")
}

// Purge returns the order to erase a deleted volume. It fails if the volume was undeleted meanwhile.
func Purge(basis Basis, v *storage.Volume, reason string) Order {
	o := newOrder(basis, api.EraseVolume, v, reason, storage.VolumePurge{UUID: v.Config.UUID, Index: v.Kept.Index})
	o.event, o.text = "volume.erased", "deleted volume "+v.Name+" was erased because "+reason
	return o
}

// DeletedReplica returns the order to erase the replica of a deleted volume on a node that needs the space.
func DeletedReplica(v *storage.Volume, node, reason string) Order {
	o := newOrder(LastResort, api.EraseReplica, v, reason, storage.DeletedReplicaRemove{UUID: v.Config.UUID, Index: v.Kept.Index, Node: node})
	o.node = node
	return o.announced("replica.removed", "the replica of deleted volume "+v.Name+" on "+node+" was erased")
}
