package disks

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// safeToTrim reports whether a trim of the whole volume evicts no snapshot (SAFETY §9.28). A discard
// copies the old blocks into the undo log, as a write does, and frees nothing on a reserved volume.
func safeToTrim(v *storage.Volume, leases map[string]lease.Seen) bool {
	// A quota counts even without snapshots, because a snapshot can be taken during the trim.
	if v.SnapshotLimit() != storage.NoSnapshotQuota {
		return false
	}
	return len(v.Snapshots) == 0 || !slices.ContainsFunc(v.Config.ISR, func(node string) bool {
		disk := leases[node].Room.Volumes // zero if the node has not reported
		return file.Spare(disk.Free, disk.Size) < v.Config.Size
	})
}
