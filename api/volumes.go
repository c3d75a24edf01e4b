package api

import "time"

// Replica is one copy of a volume.
type Replica struct {
	Node string `json:"node" yaml:"node"`
	// State is primary, in-sync, resyncing, stale (out of sync and nothing is copied to
	// it now), or new (it never had all of the data).
	State string `json:"state" yaml:"state"`
	Role  string `json:"role,omitempty" yaml:"role,omitempty"` // what its storage worker does: standby, promoting, serving, handing, recovering, suspended
	Why   string `json:"why,omitempty" yaml:"why,omitempty"`   // what it waits for
	Dirty int64  `json:"dirty" yaml:"dirty"`                   // bytes that it lacks
	// Of a volume that is not served: what this copy lacks, for people, and the nodes whose copies
	// are known to be newer, the newest first, with commas.
	Lacks string `json:"lacks,omitempty" yaml:"lacks,omitempty"`
	Newer string `json:"newer,omitempty" yaml:"newer,omitempty"`
	// Of a resync under way: Done bytes are compared, Sent of them differed and were
	// copied, Rate a second are compared, and it ends in ETA.
	Done     int64         `json:"done,omitempty" yaml:"done,omitempty"`
	Sent     int64         `json:"sent,omitempty" yaml:"sent,omitempty"`
	Rate     int64         `json:"rate,omitempty" yaml:"rate,omitempty"`
	ETA      time.Duration `json:"eta_ns,omitempty" yaml:"eta_ns,omitempty"`
	Repaired int64         `json:"repaired,omitempty" yaml:"repaired,omitempty"` // blocks of 4 KiB that another copy mended
	Replaces string        `json:"replaces,omitempty" yaml:"replaces,omitempty"` // the node whose copy goes when this one is in sync
}

// DeletedVolume can be taken back.
type DeletedVolume struct {
	Name     string    `json:"name" yaml:"name"`
	UUID     string    `json:"uuid" yaml:"uuid"`
	Size     int64     `json:"size" yaml:"size"`         // bytes
	Replicas []string  `json:"replicas" yaml:"replicas"` // nodes with a copy
	Deleted  time.Time `json:"deleted" yaml:"deleted"`
	// Until is when it is erased, or earlier if its room is needed; missing: not by itself.
	Until time.Time `json:"until,omitzero" yaml:"until,omitempty"`
	Takes int64     `json:"takes" yaml:"takes"`                     // bytes on all nodes that said it
	Cause string    `json:"cause,omitempty" yaml:"cause,omitempty"` // why it cannot be taken back
	Store string    `json:"store,omitempty" yaml:"store,omitempty"` // as Volume has it
	LV    string    `json:"lv,omitempty" yaml:"lv,omitempty"`       // likewise
	// Tenant and Labels are as in Volume.
	Tenant string `json:"tenant,omitempty" yaml:"tenant,omitempty"`
	Labels Labels `json:"labels,omitempty" yaml:"labels,omitempty"`
}

// VolumeUndelete takes a deleted volume back.
type VolumeUndelete struct {
	As        string `json:"as,omitempty"`         // its name from now on; empty: the one that it had
	RequestID string `json:"request_id,omitempty"` // a repetition with the same one changes nothing
}

// LostVolume is one of which nodes have files, and the log knows nothing.
type LostVolume struct {
	Name     string   `json:"name" yaml:"name"` // empty: its files do not say it
	UUID     string   `json:"uuid" yaml:"uuid"`
	Size     int64    `json:"size" yaml:"size"`                       // bytes
	Replicas []string `json:"replicas" yaml:"replicas"`               // nodes with a copy that can be read
	Cause    string   `json:"cause,omitempty" yaml:"cause,omitempty"` // why another one cannot
}

// VolumeAdopt makes a volume again of such files.
type VolumeAdopt struct {
	As        string `json:"as,omitempty"`         // its name from now on; empty: the one that it had
	RequestID string `json:"request_id,omitempty"` // a repetition with the same one changes nothing
}

// VolumeHandover moves the primary of a volume; the initiators see a pause.
type VolumeHandover struct {
	To   string `json:"to,omitempty"`   // empty: the in-sync member that serves the fewest volumes
	Stay bool   `json:"stay,omitempty"` // it comes back there after a failover, and is not moved for balance
}

// ReplicaAdd gives a volume one more copy.
type ReplicaAdd struct {
	Node     string `json:"node,omitempty"`     // empty: chosen
	Replaces string `json:"replaces,omitempty"` // its copy goes when the new one is in sync
}

// VolumeResize makes a volume larger.
type VolumeResize struct {
	Size int64 `json:"size"` // bytes, rounded up to the block size
}

// VolumeLimits are how much hosts may do with a volume; 0 is as much as it can.
type VolumeLimits struct {
	IOPS  int64 `json:"iops,omitempty" yaml:"iops,omitempty"`   // reads and writes a second
	Bytes int64 `json:"bytes,omitempty" yaml:"bytes,omitempty"` // a second
	// Burst is how much of it a volume that was idle may make up for at once.
	Burst time.Duration `json:"burst_ns,omitempty" yaml:"burst_ns,omitempty"`
}

// VolumeForce makes the copy on Node the truth, whatever it lacks. Confirm is the
// volume's name, typed again.
type VolumeForce struct {
	Node     string `json:"node"`
	Operator string `json:"operator"`
	Reason   string `json:"reason"`
	Confirm  string `json:"confirm"`
	Epoch    uint64 `json:"epoch,omitempty"` // that the operator saw; 0: whichever it is
	// GiveUp are nodes that run and have a newer copy, with commas: what only they have is lost.
	GiveUp string `json:"give_up,omitempty"`
}

// VolumeCache sets the cache mode of a volume.
type VolumeCache struct {
	WriteThrough bool `json:"write_through" yaml:"write_through"`
}
