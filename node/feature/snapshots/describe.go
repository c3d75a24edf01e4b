package snapshots

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// findVolume returns a volume by its name or UUID, unless the principal may not see it.
func findVolume(state *storage.State, who api.Principal, name string) (*storage.Volume, error) {
	v := state.FindVolumeFor(who.Tenant, name)
	if v == nil || !status.SeesVolume(who, v) {
		return nil, status.VolumeNotFound(name)
	}
	return v, nil
}

// findSnapshotted is like findVolume, but also finds a hidden volume, whose snapshots stay visible.
func findSnapshotted(state *storage.State, who api.Principal, name string) (*storage.Volume, error) {
	v := state.FindVolumeFor(who.Tenant, name)
	if v == nil || !who.Sees(v.Owner) {
		return nil, status.VolumeNotFound(name)
	}
	return v, nil
}

// Find returns a volume that the principal may see, by its name or UUID, and its snapshot, by its
// name or ID. The snapshot may be lost or still being taken. The results are part of state.
func Find(state *storage.State, who api.Principal, volume, snapshot string) (*storage.Volume, *storage.Snapshot, error) {
	v, err := findSnapshotted(state, who, volume)
	if err != nil {
		return nil, nil, err
	}
	for i := range v.Snapshots {
		if s := &v.Snapshots[i]; s.Listed() && (s.Name == snapshot || status.SnapshotID(s.ID) == snapshot) {
			return v, s, nil
		}
	}
	return nil, nil, api.Errorf(api.CodeNotFound, advice.Run("snapshot list %s", v.Name),
		"snapshot %q of volume %s not found", snapshot, v.Name)
}

// FindReady is like Find, but returns an error unless the snapshot can be read.
func FindReady(state *storage.State, who api.Principal, volume, snapshot string) (*storage.Volume, *storage.Snapshot, error) {
	v, s, err := Find(state, who, volume, snapshot)
	switch {
	case err != nil:
		return nil, nil, err
	case s.State == storage.SnapshotLost:
		return nil, nil, lostError(v, s)
	case !s.Usable():
		return nil, nil, api.Errorf(api.CodeConflict, "repeat the command", "snapshot %s is being taken", fullName(v, s))
	}
	return v, s, nil
}

func lostError(v *storage.Volume, s *storage.Snapshot) error {
	return api.Errorf(api.CodeNotFound, advice.Run("snapshot list %s", v.Name), "snapshot %s is lost: %s", fullName(v, s),
		s.Why)
}

// describer builds the API documents of snapshots, limited to what one principal may see.
type describer struct {
	p       *status.NodeInput
	who     api.Principal
	clones  map[storage.SnapshotRef][]string
	aborted map[string]uint64 // the value of the setting aborted
}

func newDescriber(p *status.NodeInput, who api.Principal) describer {
	d := describer{p: p, who: who, clones: map[storage.SnapshotRef][]string{}}
	for _, v := range p.Storage.Volumes {
		if o := v.Origin; o != nil && who.Sees(v.Owner) {
			ref := storage.SnapshotRef{Volume: o.Volume, ID: o.Snapshot}
			d.clones[ref] = append(d.clones[ref], v.Name)
		}
	}
	return d
}

func (d describer) describe(v *storage.Volume, s *storage.Snapshot) api.Snapshot {
	out := api.Snapshot{ID: status.SnapshotID(s.ID), Name: s.Name, Volume: v.Name, VolumeUUID: v.UUIDFor(d.who.Tenant),
		Tenant: v.Owner, State: api.SnapshotState(s.State), Cause: s.Why, Purpose: string(s.Purpose), Labels: s.Labels,
		Created: s.Created, Size: s.Size, Hold: s.Hold, Consistent: s.Consistent, Held: s.Protected(),
		Nodes: []string{}, RollbackAborted: d.aborted[v.Config.UUID] == s.ID,
		Clones: slices.Sorted(slices.Values(d.clones[storage.SnapshotRef{Volume: v.Config.UUID, ID: s.ID}]))}
	if d.who.Sees("") {
		out.By = s.By
	}
	for _, id := range s.Group {
		if other := d.p.Storage.Volumes[id]; other != nil && d.who.Sees(other.Owner) {
			out.Group = append(out.Group, other.Name)
		}
	}
	if s.State != storage.SnapshotReady {
		return out
	}
	out.Nodes, out.Missing = s.Nodes, slices.DeleteFunc(slices.Sorted(slices.Values(v.Config.Members())), s.On)
	for _, node := range s.Nodes {
		for _, c := range d.p.SnapshotReport(v, node).List {
			if c.ID != s.ID {
				continue
			}
			out.Used = max(out.Used, c.Used)
			if c.Damaged {
				out.Damaged = append(out.Damaged, node)
			}
		}
	}
	return out
}

// Describe returns the documents of the snapshot id of the volumes with the given UUIDs.
func Describe(p *status.View, who api.Principal, id uint64, volumes ...string) (api.SnapshotGroup, error) {
	var out api.SnapshotGroup
	d := newDescriber(&p.NodeInput, who)
	for _, volume := range volumes {
		v, s, err := Find(p.Storage, who, volume, status.SnapshotID(id))
		if err != nil {
			return out, err
		}
		shown := d.describe(v, s)
		out.Snapshots = append(out.Snapshots, shown)
		if len(shown.Missing) > 0 {
			out.Warning = "the replica of volume " + v.Name + " on " + shown.Missing[0] +
				" does not have the snapshot yet; it copies the snapshot when it is in sync"
		}
	}
	return out, nil
}
