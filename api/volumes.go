package api

import "time"

// Replica describes one replica of a volume.
type Replica struct {
	Node string `json:"node" yaml:"node"`
	// State is primary, in-sync, resyncing, stale (out of sync and not being resynchronized) or new
	// (never fully synchronized).
	State string `json:"state" yaml:"state"`
	// Role is the state of the replica's storage worker: standby, promoting, serving, handing,
	// recovering or suspended.
	Role  string `json:"role,omitempty" yaml:"role,omitempty"`
	Why   string `json:"why,omitempty" yaml:"why,omitempty"` // what it waits for
	Dirty int64  `json:"dirty" yaml:"dirty"`                 // out-of-sync bytes
	// Lacks and Newer are set for a volume that is not served. Lacks is a human-readable
	// description of what this replica is missing. Newer is a comma-separated list of the nodes
	// whose replicas are known to be newer, the newest first.
	Lacks string `json:"lacks,omitempty" yaml:"lacks,omitempty"`
	Newer string `json:"newer,omitempty" yaml:"newer,omitempty"`
	// Done, Sent, Rate and ETA describe a running resync: the bytes compared so far, the bytes that
	// differed and were copied, the bytes compared per second, and the estimated remaining time.
	Done int64         `json:"done,omitempty" yaml:"done,omitempty"`
	Sent int64         `json:"sent,omitempty" yaml:"sent,omitempty"`
	Rate int64         `json:"rate,omitempty" yaml:"rate,omitempty"`
	ETA  time.Duration `json:"eta_ns,omitempty" yaml:"eta_ns,omitempty"`
	// 4 KiB blocks repaired from another replica
	Repaired int64 `json:"repaired,omitempty" yaml:"repaired,omitempty"`
	// SnapshotCheck is the state of the last scrub or verification of this replica's snapshots. It is
	// empty if none has run since the replica was opened.
	SnapshotCheck SnapshotCheck `json:"snapshot_check,omitempty" yaml:"snapshot_check,omitempty"`
	// SnapshotsDiffer is set if this replica has found that one of its snapshots differs from that of
	// another replica, and could not repair it.
	SnapshotsDiffer bool `json:"snapshots_differ,omitempty" yaml:"snapshots_differ,omitempty"`
	// node whose replica is removed once this one is in sync
	Replaces string `json:"replaces,omitempty" yaml:"replaces,omitempty"`
}

// SnapshotCheck is the state of a scrub or verification of one replica's snapshots.
type SnapshotCheck string

// The values of SnapshotCheck. A check is incomplete if it was stopped, or skipped a snapshot after an error.
const (
	SnapshotCheckRunning    SnapshotCheck = "running"
	SnapshotCheckDone       SnapshotCheck = "done"
	SnapshotCheckIncomplete SnapshotCheck = "incomplete"
)

// DeletedVolume is a deleted volume that is retained so that it can be undeleted.
type DeletedVolume struct {
	Name     string    `json:"name" yaml:"name"`
	UUID     string    `json:"uuid" yaml:"uuid"`
	Size     int64     `json:"size" yaml:"size"`         // bytes
	Replicas []string  `json:"replicas" yaml:"replicas"` // nodes with a replica
	Deleted  time.Time `json:"deleted" yaml:"deleted"`
	// Until is when the volume is erased, unless its space is needed earlier. It is omitted if the
	// volume is not erased automatically.
	Until time.Time `json:"until,omitzero" yaml:"until,omitempty"`
	Takes int64     `json:"takes" yaml:"takes"`                     // bytes used on all nodes that reported
	Cause string    `json:"cause,omitempty" yaml:"cause,omitempty"` // why it cannot be undeleted
	Store string    `json:"store,omitempty" yaml:"store,omitempty"` // as in Volume
	LV    string    `json:"lv,omitempty" yaml:"lv,omitempty"`       // as in Volume
	// Tenant and Labels are as in Volume.
	Tenant string `json:"tenant,omitempty" yaml:"tenant,omitempty"`
	Labels Labels `json:"labels,omitempty" yaml:"labels,omitempty"`
}

// VolumeUndelete restores a deleted volume.
type VolumeUndelete struct {
	As        string `json:"as,omitempty" audit:"show"`         // new name; empty keeps the old name
	RequestID string `json:"request_id,omitempty" audit:"show"` // makes the request idempotent
}

// LostVolume is a volume whose files exist on nodes but which is missing from the cluster state.
type LostVolume struct {
	Name     string   `json:"name" yaml:"name"` // empty if the files do not record it
	UUID     string   `json:"uuid" yaml:"uuid"`
	Size     int64    `json:"size" yaml:"size"`                       // bytes
	Replicas []string `json:"replicas" yaml:"replicas"`               // nodes with a readable replica
	Cause    string   `json:"cause,omitempty" yaml:"cause,omitempty"` // why another replica is unreadable
	// SetAside is set for a replica that was kept when its volume continued with another replica.
	SetAside *SetAside `json:"set_aside,omitempty" yaml:"set_aside,omitempty"`
}

// SetAside describes a replica that may have writes that its volume does not have.
type SetAside struct {
	VolumeUUID string    `json:"volume_uuid" yaml:"volume_uuid"` // the volume to which it belonged
	Time       time.Time `json:"time" yaml:"time"`
	Reason     string    `json:"reason" yaml:"reason"` // the decision that it has lost, in words
	Used       int64     `json:"used" yaml:"used"`     // bytes on disk, without snapshots
	// Partial is set if a resync was running, so some blocks are newer than others.
	Partial bool `json:"partial,omitempty" yaml:"partial,omitempty"`
}

// VolumeAdopt recreates a volume from the files of a LostVolume.
type VolumeAdopt struct {
	As        string `json:"as,omitempty" audit:"show"`         // new name; empty keeps the old name
	RequestID string `json:"request_id,omitempty" audit:"show"` // makes the request idempotent
}

// VolumeHandover moves the primary of a volume; the initiators see a pause.
type VolumeHandover struct {
	To string `json:"to,omitempty" audit:"show"` // empty: the least busy in-sync member that the hosts reach
	// Stay makes the primary return to this node after a failover, and exempts it from rebalancing.
	Stay bool `json:"stay,omitempty"`
	// Force hands the volume over even if a host that is logged in has no path to the new primary.
	Force bool `json:"force,omitempty"`
}

// ReplicaAdd adds a replica to a volume.
type ReplicaAdd struct {
	Node     string `json:"node,omitempty" audit:"show"`     // empty: the cluster chooses
	Replaces string `json:"replaces,omitempty" audit:"show"` // node whose replica is removed once the new one is in sync
}

// VolumeResize makes a volume larger.
type VolumeResize struct {
	Size int64 `json:"size"` // bytes, rounded up to the block size
}

// VolumeLimits limits the I/O that hosts may send to a volume. 0 means no limit.
type VolumeLimits struct {
	IOPS  int64 `json:"iops,omitempty" yaml:"iops,omitempty"`   // reads and writes per second
	Bytes int64 `json:"bytes,omitempty" yaml:"bytes,omitempty"` // per second
	// Burst is how much unused allowance, measured in time, a volume that was idle may use at once.
	Burst time.Duration `json:"burst_ns,omitempty" yaml:"burst_ns,omitempty"`
}

// VolumeForce force-promotes the replica on Node, even if it is missing data. Confirm must repeat
// the volume's name.
type VolumeForce struct {
	Node     string `json:"node" audit:"show"`
	Operator string `json:"operator" audit:"show"`
	Reason   string `json:"reason" audit:"show"`
	Confirm  string `json:"confirm" audit:"show"`
	Epoch    uint64 `json:"epoch,omitempty"` // the epoch that the operator saw; 0 matches any
	// GiveUp is a comma-separated list of running nodes that have a newer replica. Data that exists
	// only on these nodes is lost.
	GiveUp string `json:"give_up,omitempty" audit:"show"`
	// Force promotes an outdated replica even if a service or a host is using the volume.
	Force bool `json:"force,omitempty"`
}

// VolumeUse is one user of a volume.
type VolumeUse struct {
	// Kind is filesystem, service, host, lun, session or clone.
	Kind string `json:"kind" yaml:"kind"`
	// Name identifies the user. For a LUN it is IQN/NUMBER, and for a session the initiator's name.
	Name string `json:"name" yaml:"name"`
	// Target is the target of a LUN or a session.
	Target string `json:"target,omitempty" yaml:"target,omitempty"`
	// ReadOnly is set if a host, a LUN or a session cannot write to the volume.
	ReadOnly bool `json:"read_only,omitempty" yaml:"read_only,omitempty"`
}

// VolumeReserve reserves the disk space of a volume, or makes the volume thin-provisioned.
type VolumeReserve struct {
	Reserved bool `json:"reserved" yaml:"reserved"`
}

// VolumeMinInSync sets the minimum number of in-sync replicas of a volume, below which writes wait.
type VolumeMinInSync struct {
	Replicas int `json:"replicas" yaml:"replicas"` // 1 to 3
}

// VolumeCache sets the cache mode of a volume.
type VolumeCache struct {
	WriteThrough bool `json:"write_through" yaml:"write_through"`
}
