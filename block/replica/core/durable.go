package core

import "time"

// This file defines the metadata that a replica keeps across restarts. The runner stores it in one
// file next to the backing store (../DESIGN.md, "On disk"). The file is locked, because a second
// process on this node that opened the volume while the first is alive would violate SAFETY §1.12.

// Granularity of the metadata, in bytes.
const (
	// ExtentSize is the size covered by one entry of the activity log, unless the log is scaled (logsize.go).
	// A write to an extent that is already in the log needs no metadata update.
	ExtentSize = 4 << 20
	// ChunkSize is the size covered by one bit of a dirty map. A resync compares checksums of 4 KiB
	// blocks within a chunk, so the coarse granularity costs reads but no network traffic.
	ChunkSize = 64 << 10
)

// Durable is the replica's metadata as read at startup.
type Durable struct {
	Lineage  string
	Promised uint64 // writes of older epochs are refused (SAFETY §1.9)
	Config   Config // last installed configuration
	Commit   LSN
	Active   []uint32 // activity log: extents in which the replicas may differ
	Dirty    []Dirty
	// ExtentShift scales the extents in Active, which have ExtentSize<<ExtentShift bytes.
	ExtentShift uint8
	// Unsure lists the ranges whose contents the backing store cannot verify. It is not part of the
	// stored metadata. The runner obtains it from the backing store.
	Unsure []Range
	// Granted lists the worker processes that may hold a lease granted by this replica.
	Granted []Holder
	// GrantedTTL is the longest duration of those leases, or 0 for Options.TTL.
	GrantedTTL time.Duration
	// Age is the data generation of this replica, and Ages holds the known generations of the other
	// replicas (age.go). Zero means none.
	Age  uint64
	Ages map[string]uint64
	// Boot is the kernel boot ID under which the backing store was last open. Clean means that the
	// store was flushed and closed. Otherwise its latest writes may be lost if the node lost power
	// (SAFETY §1.20). The runner sets Clean after it has stopped the replica and flushed the store.
	Boot  string
	Clean bool
}

// Holder identifies a worker process on a node.
type Holder struct {
	Node        string `json:"node"`
	Incarnation string `json:"incarnation"`
}

// Dirty is the dirty map of a peer outside the in-sync set.
type Dirty struct {
	Peer  string
	Since uint64   // epoch in which the peer left; a committed rejoin in a later epoch deletes the map
	Map   []uint64 // one bit per ChunkSize, lowest first
}

// Persist is a metadata update. Its Action is done when this update and all earlier ones would
// survive a process crash or, with Sync, a power loss. An incomplete update may have changed any
// subset of its dirty map bits. Its other changes are applied atomically and after the bits, so an
// extent is never dropped without its marks. Zero fields change nothing.
type Persist struct {
	Promised uint64
	Lineage  string
	Config   *Config
	Commit   LSN
	Add      []uint32          // extents to add to the activity log
	Drop     []uint32          // extents to remove; core has already flushed the backing store
	Forget   []string          // peers whose maps are deleted; applied before Mark and Clear
	Mark     []Mark            // bits to set; creates the map if necessary
	Clear    []Mark            // bits to clear, for ranges that were copied and acknowledged
	Granted  []Holder          // replaces the list; an empty, non-nil slice clears it
	Age      uint64            // new age of this replica, higher than the previous one
	Ages     map[string]uint64 // replaces the peers' ages; must be durable before any bit of Clear
	Boot     string            // boot ID under which the store is open; also sets Clean to false
	Sync     bool
	// ExtentShift replaces Durable.ExtentShift if Add is not empty. If it changes, Add replaces the
	// whole log.
	ExtentShift uint8
	// GrantedTTL replaces Durable.GrantedTTL if Granted is not nil.
	GrantedTTL time.Duration
}

// Mark specifies ranges in a peer's dirty map. Since replaces the map's value without resetting its
// bits.
type Mark struct {
	Peer   string
	Since  uint64
	Ranges []Range
}
