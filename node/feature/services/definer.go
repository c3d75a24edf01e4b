package services

import (
	"context"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
)

// Definer lets other features add services and take their snapshots. It works only on the leader.
type Definer struct{ s *services }

// Check makes those checks of Add that do not need the service's volumes.
func (d Definer) Check(ctx context.Context, q api.ServiceAdd) error {
	_, err := d.s.check(ctx, api.Principal{}, q)
	return err
}

// Add adds a service.
func (d Definer) Add(ctx context.Context, q api.ServiceAdd) error {
	_, err := d.s.add(ctx, api.Principal{}, q)
	return err
}

// Volumes returns the UUIDs of the volumes of each service, by name. They include the volumes that a
// running service uses without naming them.
func (d Definer) Volumes() map[string][]string {
	c, find, out := d.s.cluster(), d.s.volumeFinder(), map[string][]string{}
	for name, x := range c.Services.Services {
		out[name] = slices.Clone(c.VolumesBelow[name])
		for _, volume := range x.Volumes() {
			if id := find(volume); id != "" {
				out[name] = append(out[name], id)
			}
		}
	}
	return out
}

// Snapshot takes a consistent snapshot of a service. If an earlier request with the same ID has
// succeeded, Snapshot returns that result, even if the service no longer runs.
func (d Definer) Snapshot(ctx context.Context, q SnapshotRequest) (taken Snapshot, err error) {
	volumes, prefix := d.s.Storage().Volumes, requestPrefix(q.RequestID)
	for _, id := range slices.Sorted(maps.Keys(volumes)) {
		for i := range volumes[id].Snapshots {
			if x := &volumes[id].Snapshots[i]; takenFor(x, prefix) {
				taken.ID, taken.Volumes = x.ID, append(taken.Volumes, id)
			}
		}
	}
	if taken.ID != 0 {
		return taken, nil
	}
	return d.s.takeSnapshot(ctx, q)
}
