package groups

import (
	"context"
	"fmt"

	"github.com/blockhouse-san/blockhouse/clvm/commit"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Restore commits the metadata of a backup. All physical volumes of the backup must be present. If
// the group currently exists, may is called with it and can refuse the restore.
func (h *Host) Restore(ctx context.Context, g *meta.Group, may func(now *Group) error) error {
	return h.withGlobalLock(ctx, g.Name, nil, func(inv *Inventory, t *transaction) error {
		if err := g.Check(); err != nil {
			return err
		}
		if g.Shared() && !h.Locker.Cluster() {
			return fmt.Errorf("%w: %s", ErrShared, g.Name)
		}
		var members []*PV
		for _, m := range g.PVs {
			p := inv.PV(string(m.ID))
			if err := checkRestorable(g, m, p); err != nil {
				return err
			}
			members = append(members, p)
		}
		now, err := h.replacedBy(inv, g, may)
		if err != nil {
			return err
		}
		// The backup determines where the data is, because the current metadata may be the damage
		// that is being repaired.
		if err := t.include(nil, g, members...); err != nil {
			return err
		}

		var copies []*commit.Copy
		for _, p := range members {
			for _, c := range p.Copies {
				if c.Err != nil {
					if err := c.Clear(); err != nil {
						return err
					}
				}
				if c.Text == nil {
					continue
				}
				if old, err := c.Text.Group(); err == nil {
					g.Seqno = max(g.Seqno, old.Seqno)
				}
			}
			copies = append(copies, p.Copies...)
		}
		if now != nil {
			// A disk that is not in the backup may have the highest sequence number.
			g.Seqno = max(g.Seqno, now.Seqno)
		}
		g.Seqno++
		err = t.commit(nil, g, members, copies)
		t.old = now
		return err
	})
}

// replacedBy returns the current version of the group that the backup g replaces, or nil if there
// is none.
func (h *Host) replacedBy(inv *Inventory, g *meta.Group, may func(now *Group) error) (current *meta.Group, err error) {
	for _, now := range inv.Groups {
		switch {
		case now.ID != g.ID && now.Name == g.Name:
			return nil, fmt.Errorf("another volume group named %s %w, with the UUID %s", g.Name, meta.ErrExists, now.ID)
		case now.ID != g.ID:
			continue
		case now.Shared() && (!h.Locker.Cluster() || now.Name != g.Name):
			return nil, now.lockTypeError()
		case !h.Owns(now.Group):
			return nil, fmt.Errorf("%w: %s now has the system ID %q", ErrHost, g.Name, now.SystemID)
		}
		if err := may(now); err != nil {
			return nil, err
		}
		current = now.Group
	}
	return current, nil
}

// checkRestorable returns an error unless p, which may be nil, can be the member m of the backup g.
func checkRestorable(g *meta.Group, m *meta.PV, p *PV) error {
	switch {
	case p == nil:
		return fmt.Errorf("%w: %s (%s); recreate it with %s",
			ErrMissing, m.Device, m.ID, advice.Shell("pvcreate --uuid %s --restorefile FILE DEVICE", m.ID))
	case m.Is(meta.Missing):
		return fmt.Errorf("%w: the backup was taken while %s (%s) was missing; use an earlier backup",
			ErrMissing, m.Device, m.ID)
	case p.Twin != "":
		return fmt.Errorf("%w: %s and %s", ErrDuplicate, p.Path, p.Twin)
	case p.Group != nil && p.Group.ID != g.ID:
		return fmt.Errorf("physical volume %s now belongs to volume group %s", p.Path, p.Group.Name)
	}
	first, n := span(g, meta.Run{PV: m, Extents: m.Extents})
	if first+n > p.Size {
		return fmt.Errorf("%w: %s has %d bytes, but the extents in the backup end at byte %d",
			ErrShrunk, p.Path, p.Size, first+n)
	}
	for _, a := range p.Label.Metadata {
		if int64(a.Offset+a.Size) > first && int64(a.Offset) < first+n {
			return fmt.Errorf("the metadata area of %s overlaps the extents in the backup: "+
				"recreate the physical volume with %s", p.Path, advice.Shell("pvcreate -ff --uuid %s --restorefile FILE %s",
				m.ID, p.Path))
		}
	}
	return nil
}
