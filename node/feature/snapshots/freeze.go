package snapshots

import (
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// freeze is the freeze of a volume's managed filesystem for one snapshot.
type freeze struct {
	volume *storage.Volume // as it was after the attempt to freeze
	thaw   func() error    // nil if the attempt has failed
	err    error
}

// takeFrozen takes a snapshot while the managed filesystems on its volumes are frozen, and marks it
// as consistent on each volume whose freeze has lasted (SAFETY §9.18). A failed freeze causes only a
// warning, because a crash-consistent snapshot is better than none. tenant is as for take.
func (m manager) takeFrozen(ctx context.Context, tenant string, c storage.SnapshotCreate) (id uint64, warnings []string, err error) {
	if err := m.prepare(ctx, &c); err != nil {
		return 0, nil, err
	}
	freezes := m.freezeAll(ctx, &c)
	id, err = m.take(ctx, tenant, c)
	for i, f := range freezes {
		if f.thaw != nil {
			freezes[i].err = f.thaw()
		}
	}
	if err != nil {
		return 0, nil, err
	}
	for _, f := range freezes {
		v, s := m.lookup(f.volume.Config.UUID, id)
		if s == nil || id <= f.volume.LastSnapshot { // an earlier request with the same ID has taken it
			continue
		}
		if f.err == nil {
			_, f.err = m.Apply(ctx, storage.SnapshotConfirm{Volumes: []string{v.Config.UUID}, ID: id})
		}
		if f.err != nil {
			text := "is only crash-consistent, because its filesystem was not frozen: " + api.AsError(f.err).Message
			m.event("snapshot.not-frozen", v, s, text)
			warnings = append(warnings, "snapshot "+fullName(v, s)+" "+text)
		}
	}
	return id, warnings, nil
}

// freezeAll tries to freeze each managed filesystem on the volumes of c. The order is fixed, because
// a freeze waits for the previous freeze of its filesystem.
func (m manager) freezeAll(ctx context.Context, c *storage.SnapshotCreate) (out []freeze) {
	if m.Filesystems == nil {
		return nil
	}
	for _, id := range slices.Sorted(slices.Values(c.Volumes)) {
		v := m.Storage().Volumes[id]
		if v == nil || Unsuitable(v) != "" || v.SnapshotNamed(c.Name) != nil {
			break // no new snapshot will be taken
		}
		thaw, err := m.Filesystems.Freeze(ctx, v)
		if now := m.Storage().Volumes[id]; now != nil {
			v = now
		}
		if thaw != nil || err != nil {
			out = append(out, freeze{v, thaw, err})
		}
	}
	return out
}
