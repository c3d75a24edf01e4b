package api

// TaskClone copies the data of a snapshot into a replica of a clone.
const TaskClone TaskKind = "clone"

// VolumeSource names the data with which a new volume starts. The volume gets the block size of the
// source, and keeps its checksums and its encryption. The size and the number of replicas default to
// those of the source.
type VolumeSource struct {
	// Volume is the name or the UUID of the source volume.
	Volume string `json:"volume" audit:"show"`
	// Snapshot is the name or the ID of one of its snapshots. If it is empty, the new volume gets the
	// current contents of the source, through a temporary snapshot.
	Snapshot string `json:"snapshot,omitempty" audit:"show"`
	// ReadOnly creates a view, which is a write-protected volume that presents the snapshot without
	// copying it. The snapshot is kept for as long as the view exists.
	ReadOnly bool `json:"read_only,omitempty"`
}

// CloneState describes whether a clone depends on its source.
type CloneState string

// The states of a clone.
const (
	CloneCopying     CloneState = "copying"     // usable, but some replica still reads from the snapshot
	CloneIndependent CloneState = "independent" // an ordinary volume
	CloneView        CloneState = "view"        // write-protected, and always reads from the snapshot
)

// Clone describes a volume that was created with a VolumeSource.
type Clone struct {
	// Volume is the name of the source volume, which may have been deleted since.
	Volume     string `json:"volume" yaml:"volume"`
	VolumeUUID string `json:"volume_uuid" yaml:"volume_uuid"`
	// Snapshot and SnapshotID are empty if the current contents of the source were cloned.
	Snapshot   string     `json:"snapshot,omitempty" yaml:"snapshot,omitempty"`
	SnapshotID string     `json:"snapshot_id,omitempty" yaml:"snapshot_id,omitempty"`
	State      CloneState `json:"state" yaml:"state"`
	// Done and Size are the progress of the slowest replica in bytes, including holes, while the state
	// is CloneCopying.
	Done int64 `json:"done,omitempty" yaml:"done,omitempty"`
	Size int64 `json:"size,omitempty" yaml:"size,omitempty"`
	// Why explains why a replica is not copying.
	Why string `json:"why,omitempty" yaml:"why,omitempty"`
}

// Source returns the source as VOLUME@SNAPSHOT, or as VOLUME if it was not a named snapshot.
func (c *Clone) Source() string {
	if c.Snapshot == "" {
		return c.Volume
	}
	return c.Volume + "@" + c.Snapshot
}
