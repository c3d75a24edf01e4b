package filesystems

import (
	"context"
	"maps"
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/stopping"
)

// A filesystem is paused while stopping nodes take the quorum or its volumes away. Each host stops the units that
// require the mount and unmounts it. When the nodes have returned, the host mounts it and starts those units again.

// loss returns what the stopping nodes take from a filesystem.
func (c *cluster) loss(r *record) stopping.Loss {
	if len(c.stopping.Nodes) == 0 {
		return stopping.Loss{}
	}
	var volumes []*storage.Volume
	if v := c.volume(r); v != nil {
		volumes = append(volumes, v)
	}
	for _, id := range slices.Sorted(maps.Keys(c.storage.Volumes)) {
		if v := c.storage.Volumes[id]; r.Logical != nil && slices.Contains(r.Logical.Disks, "naa."+v.Identity.NAA) {
			volumes = append(volumes, v)
		}
	}
	return c.stopping.LossOf(c.members, volumes)
}

// noteDisks records the disks of a logical volume. Only the claims of its mounts name them, and a pause ends those.
func (r *record) noteDisks(claims []lockspace.Claim) {
	var wwids []string
	for _, claim := range claims {
		if claim.Table == r.Format.Table {
			wwids = append(wwids, claim.Disk.WWIDs...)
		}
	}
	if r.Logical != nil && len(wwids) > 0 {
		r.Logical.Disks = slices.Compact(slices.Sorted(slices.Values(wwids)))
	}
}

// awaited returns the mounts that must end before any stopping node leaves.
func (f *filesystems) awaited() []stopping.Wait {
	all, _ := stored.Get(f) // the leader task logs a setting that cannot be decoded
	return pausesInProgress(all, f.observe(f.Table.Leases()))
}

// pausesInProgress leaves out a host that has failed to unmount, because a process keeps the filesystem busy.
func pausesInProgress(all records, c *cluster) (waits []stopping.Wait) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		r := all[name]
		stops := c.loss(r).Stop
		for _, node := range r.hostNames() {
			if h := c.reports[node][r.ID]; !h.PauseFailed && (h.Pausing || stops && h.Mounted) {
				waits = append(waits, stopping.Wait{What: node + " is unmounting filesystem " + name})
			}
		}
	}
	return waits
}

// pausedUnits returns the list of the units that a pause has stopped. A reboot removes the list.
func (s *step) pausedUnits() systemd.Paused {
	return systemd.Paused(filepath.Join(filepath.Dir(s.Socket), "paused-units", s.ID.String()))
}

// runWithDependents runs a step. It stops the units that require the mount before a pause, and starts them
// after the next mount. They stay stopped on a host that loses the filesystem, or they would write to the empty
// mount point.
func (s *step) runWithDependents(ctx context.Context, res *stepResult) error {
	if s.Kind == stepPause && underSystemd() {
		if err := s.pausedUnits().Stop(ctx, s.Mount); err != nil {
			return err
		}
	}
	err := s.run(ctx, res)
	switch {
	case err == nil && s.Kind == stepMount:
		return s.pausedUnits().Start(ctx)
	case err == nil && s.Kind == stepRelease:
		return s.pausedUnits().Forget()
	}
	return err
}
