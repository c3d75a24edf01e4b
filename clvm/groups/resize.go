package groups

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// Resize resizes a physical volume to size bytes, or to the size of its device if size is 0.
func (h *Host) Resize(ctx context.Context, device string, size int64) error {
	found, err := h.Search.Find()
	if err != nil {
		return err
	}
	inv := Scan(found, false)
	p := inv.PV(device)
	if err := inv.Close(); err != nil {
		return err
	}
	if p == nil {
		return h.notFound(device)
	}

	if p.Group == nil {
		return h.withGlobalLock(ctx, "", nil, func(inv *Inventory, t *transaction) error {
			p, to, err := h.resized(inv, device, size)
			if err != nil {
				return err
			}
			if err := cmp.Or(p.checkOverwritable(false), t.include(nil, nil, p)); err != nil {
				return err
			}
			return p.relabel(to)
		})
	}
	return h.Edit(ctx, p.Group.ID.String(), What{Global: true}, func(c *Change) error {
		p, to, err := h.resized(c.All, device, size)
		if err != nil {
			return err
		}
		if p.Group != c.Group {
			return fmt.Errorf("%s is no longer in volume group %s", device, c.Name)
		}
		m := c.Group.Group.PV(string(p.Label.ID))
		had := m.Extents
		if err := c.Group.Group.Resize(m, to, int64(to.Size)); err != nil {
			return err
		}
		// Relabel before the commit when growing, and after it when shrinking. The second metadata
		// area and the extents then never overlap, even after a power failure.
		if m.Extents >= had {
			return p.relabel(to)
		}
		c.then = append(c.then, func() error { return p.relabel(to) })
		return nil
	})
}

// resized returns a physical volume and the label that it would have with the new size. A size of 0
// means the size of the device.
func (h *Host) resized(inv *Inventory, device string, size int64) (*PV, ondisk.Label, error) {
	p := inv.PV(device)
	if p == nil {
		return nil, ondisk.Label{}, h.notFound(device)
	}
	l := p.Label
	l.Size, l.Metadata = uint64(cmp.Or(size, p.Size))&^(ondisk.Sector-1), slices.Clone(l.Metadata)
	switch {
	case l.Size > uint64(p.Size):
		return nil, l, fmt.Errorf("%s has %d bytes, so its physical volume cannot have %d bytes", device, p.Size, l.Size)
	case len(l.Data) == 0:
		return nil, l, fmt.Errorf("%s: %w: it has no data area", device, ondisk.ErrLabel)
	}
	least := l.Data[0].Offset
	for i := range l.Metadata {
		if a := &l.Metadata[i]; a.Offset >= l.Data[0].Offset { // the second area ends where the physical volume ends
			least += a.Size
			a.Offset = l.Size - min(a.Size, l.Size)
		}
	}
	if l.Size <= least {
		return nil, l, fmt.Errorf("%s: %d bytes is too small for this physical volume: it needs more than %d bytes",
			device, l.Size, least)
	}
	return p, l, h.checkMinSize(l.Size)
}

// relabel gives a physical volume a new label and moves its metadata to the areas of that label.
func (p *PV) relabel(l ondisk.Label) error {
	for i, c := range p.Copies {
		to := l.Metadata[i]
		if c.Area == to {
			continue
		}
		// If the move overwrites the old area, first remove that area from the label.
		if to.Offset < c.Area.Offset+c.Area.Size && c.Area.Offset < to.Offset+to.Size {
			if i == 0 || p.Copies[0].Err != nil {
				return fmt.Errorf("%s: cannot move the only readable metadata area: "+
					"the new position would overlap the old position", p.Path)
			}
			p.Label.Metadata = p.Label.Metadata[:i]
			if err := p.WriteLabel(); err != nil {
				return err
			}
		}
		// An area that cannot be read, for example because the device has shrunk, is rewritten by
		// the next change.
		if err := c.Move(to); err != nil {
			return err
		}
		c.Err = nil
	}
	l.InUse = p.Label.InUse
	if slices.Equal(l.Encode(), p.Label.Encode()) {
		return nil
	}
	p.Label = l
	return p.WriteLabel()
}
