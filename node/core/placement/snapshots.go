package placement

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// snapshotsOnlyOn returns the snapshots of v that node has, and none of the others.
func snapshotsOnlyOn(v *storage.Volume, pins storage.Pins, node string, others ...string) []*storage.Snapshot {
	return status.SnapshotsWhere(v, func(s *storage.Snapshot) bool {
		return pins.Keeps(v, s) && s.On(node) && !slices.ContainsFunc(others, s.On)
	})
}

// RefuseLastSnapshotCopy returns an error if the replica of v on node has a snapshot that no other
// in-sync replica has.
func RefuseLastSnapshotCopy(v *storage.Volume, pins storage.Pins, node string) error {
	others := othersInSync(v, node)
	last := snapshotsOnlyOn(v, pins, node, others...)
	if len(last) == 0 || len(others) == 0 { // the state machine refuses to remove the last in-sync replica
		return nil
	}
	next := "wait until clusteradm task list shows no snapshot-copy for the volume"
	if !v.Config.InSync(node) {
		next = "bring the replica on " + node + " back online"
	}
	return api.Errorf(api.CodeRefused, next+", or run "+status.DiscardSnapshotsCommand(v, node),
		"cannot remove the replica of volume %s on %s: no other in-sync replica has %s", v.Name, node,
		status.SnapshotNames(last)).WithReason(api.ReasonHasSnapshots)
}

// unmovedSnapshots returns the snapshots for which the replaced replica on old must stay. A working
// replica stays until its successor has all of them, so that a planned move reduces no redundancy.
func unmovedSnapshots(v *storage.Volume, pins storage.Pins, old string) []*storage.Snapshot {
	if v.Config.InSync(old) {
		return snapshotsOnlyOn(v, pins, old, v.Replacing[old])
	}
	return snapshotsOnlyOn(v, pins, old, v.Config.ISR...)
}

// awaitSnapshots adds the snapshots that it is waiting for to a move whose new replica is in sync.
func (c *Cluster) awaitSnapshots(v *storage.Volume, m api.Move) api.Move {
	left := unmovedSnapshots(v, c.pins(), m.From)
	if len(left) == 0 {
		return m
	}
	names := status.SnapshotNames(left)
	discard := "; to remove the old replica anyway, run " + status.DiscardSnapshotsCommand(v, m.From)
	if !v.Config.InSync(m.From) {
		return blocked(m, "only "+m.From+" has "+names+discard)
	}
	if why := c.view.SnapshotCopyError(v, m.To); why != "" {
		return blocked(m, m.To+" cannot copy "+names+": "+why+discard)
	}
	m.Reason = m.To + " is copying " + names
	return m
}
