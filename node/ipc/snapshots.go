package ipc

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/block/snap"
)

// Requests of the storage worker about snapshots. The body is the command of the same name in
// membership/fsm/storage. The leader checks that the sender has a replica of the volume, and sets
// the command's Node field to the sender.
const (
	SnapshotTaken  = "snapshot.taken"
	SnapshotCopies = "snapshot.copies"
	RollbackEnd    = "snapshot.rollback-end"
)

// SnapshotReport describes the snapshots of one replica.
type SnapshotReport struct {
	// Used is the disk space of all snapshots, in bytes.
	Used int64 `json:"used"`
	// Reclaiming is set while Used includes space of deleted snapshots that will be freed.
	Reclaiming bool           `json:"reclaiming,omitempty"`
	List       []SnapshotCopy `json:"list,omitempty"`
	// Layout shows what an eviction would free. It is set only while Used exceeds the quota, and may be
	// older than List.
	Layout snap.Layout `json:"layout,omitzero"`
	// Copy is the progress of copying a snapshot from another replica.
	Copy SnapshotProgress `json:"copy,omitzero"`
	// Rollback is the progress of a rollback, on the primary.
	Rollback SnapshotProgress `json:"rollback,omitzero"`
	// ScrubRequests counts the requests for a scrub or verification since the replica was opened.
	// Scrubbing is set until the last one ends, and ScrubComplete if it then covered every snapshot.
	ScrubRequests uint64 `json:"scrub_requests,omitempty"`
	Scrubbing     bool   `json:"scrubbing,omitempty"`
	ScrubComplete bool   `json:"scrub_complete,omitempty"`
}

// Differs reports whether any of the snapshots differs from that of another replica.
func (r *SnapshotReport) Differs() bool {
	return slices.ContainsFunc(r.List, func(c SnapshotCopy) bool { return c.Differs })
}

// SnapshotCopy describes one snapshot of a replica.
type SnapshotCopy struct {
	ID uint64 `json:"id"`
	// Used is the disk space of the blocks that were overwritten between this snapshot and the next
	// one. Removing the snapshot frees the part of it that older snapshots do not need.
	Used int64 `json:"used,omitempty"`
	// Damaged is set if some blocks are unreadable here and no other replica has supplied them yet.
	Damaged bool `json:"damaged,omitempty"`
	// Differs is set if a verification has found other contents on another replica, and no majority.
	Differs bool `json:"differs,omitempty"`
	// Repaired is set if this replica was repaired after the snapshot was taken, so that an earlier
	// backup of the snapshot may be wrong.
	Repaired bool `json:"repaired,omitempty"`
}

// SnapshotProgress is the progress of an operation that reads the snapshot ID.
type SnapshotProgress struct {
	ID   uint64 `json:"id"`
	Done int64  `json:"done,omitempty"` // bytes
	Size int64  `json:"size,omitempty"`
	// Error is why the last attempt failed. The worker keeps trying.
	Error string `json:"error,omitempty"`
}
