package groups

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/commit"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// ErrKeeps is returned for a device that holds other data.
var ErrKeeps = errors.New("the device is in use")

// Label initializes a device as a physical volume. wipe receives the open device, and either erases
// its existing content or returns an error. The writes of wipe are part of the plan, like all
// others.
func (h *Host) Label(ctx context.Context, device string, n NewPV, wipe func(*disks.Disk) error) error {
	return h.withGlobalLock(ctx, "", []string{device}, func(inv *Inventory, t *transaction) error {
		_, err := t.label(inv, device, n, wipe)
		return err
	})
}

// label plans the writes that make a device a physical volume.
func (t *transaction) label(inv *Inventory, device string, n NewPV, wipe func(*disks.Disk) error) (*PV, error) {
	var oldID ondisk.ID
	if p := inv.PV(device); p != nil {
		if err := p.checkOverwritable(n.Force); err != nil {
			return nil, err
		}
		oldID = p.Label.ID
	}
	if slices.ContainsFunc(inv.PVs, func(p *PV) bool { return p.Label.ID == n.ID && !disks.Same(p.Path, device) }) {
		return nil, fmt.Errorf("a physical volume with the UUID %s %w", n.ID, meta.ErrExists)
	}
	d, err := t.openExclusive(device)
	if err != nil {
		return nil, err
	}
	p := &PV{Disk: d}
	if p.Label, err = t.host.layout(d, n); err != nil {
		return nil, fmt.Errorf("%s: %w", device, err)
	}

	// A device that gets the UUID of a known physical volume is being repaired and still holds its
	// data.
	var current *meta.Group
	for _, g := range inv.Groups {
		if g.PV(string(n.ID)) != nil {
			current = g.Group
		}
	}
	if err := t.include(current, n.Backup, p); err != nil {
		return nil, err
	}
	if d.Served() && current == nil && n.Backup == nil {
		return nil, fmt.Errorf("%s: %w: it backs a LUN\n"+
			"next: if its label is damaged, repair it with %s",
			device, ErrKeeps, advice.Shell("pvcreate --uuid UUID --restorefile FILE %s", device))
	}
	if err := d.InArray(); err != nil {
		return nil, fmt.Errorf("cannot use %s: %w", device, err)
	}
	if err := wipe(d); err != nil {
		return nil, err
	}

	// The old label is erased first and the new label is written last, so the device is never a
	// mixture of the two layouts.
	if err := eraseLabels(d, !n.KeepHead); err != nil {
		return nil, err
	}
	for _, a := range p.Label.Metadata {
		c := &commit.Copy{Device: device, PV: n.ID, Disk: d, Area: a}
		c.Header.Committed.Ignored = n.Ignored
		if err := c.Clear(); err != nil {
			return nil, err
		}
		p.Copies = append(p.Copies, c)
	}
	t.relabeled = append(t.relabeled, relabeling{device, oldID, n.ID})
	return p, p.WriteLabel()
}

// Remnant returns the group whose metadata is at the default offset of a disk, whether or not the
// disk has a label. It returns nil if there is none.
func Remnant(d *disks.Disk) *meta.Group {
	header := make([]byte, ondisk.Sector)
	if _, err := d.ReadAt(header, firstArea); err != nil {
		return nil
	}
	c := &commit.Copy{Disk: d, Area: ondisk.Area{Offset: firstArea,
		Size: min(binary.LittleEndian.Uint64(header[32:]), uint64(d.Size))}}
	if c.Read(nil); c.Text == nil {
		return nil
	}
	g, _ := c.Text.Group()
	return g
}

// layout returns the label of a new physical volume on d.
func (h *Host) layout(d *disks.Disk, n NewPV) (ondisk.Label, error) {
	l, err := n.aligned(h.Search, d.Path).label(uint64(d.Size) &^ (ondisk.Sector - 1))
	if err != nil {
		return l, err
	}
	if l.Data[0].Offset%uint64(d.Sector()) != 0 || l.Data[0].Offset < ondisk.LabelSpace {
		return l, fmt.Errorf("the extents cannot start at byte %d: choose a data alignment that is a multiple of 4k",
			l.Data[0].Offset)
	}
	return l, h.checkMinSize(l.Size)
}

func (h *Host) checkMinSize(size uint64) error {
	if least := uint64(max(512, h.Search.Conf.Int("devices/pv_min_size", 2048))) << 10; size < least {
		return fmt.Errorf("%d bytes is too small for a physical volume: devices/pv_min_size requires %d bytes", size, least)
	}
	return nil
}

// checkOverwritable returns an error if the label must not be overwritten.
func (p *PV) checkOverwritable(force bool) error {
	switch {
	case force:
		return nil
	case p.Group != nil:
		return fmt.Errorf("physical volume %s belongs to volume group %s: run %s first, "+
			"or use -ff if the volume group is no longer needed", p.Path, p.Group.Name,
			advice.Shell("vgreduce %s %s", p.Group.Name, p.Path))
	case p.Label.InUse:
		return fmt.Errorf("physical volume %s belongs to a volume group that is currently not visible: "+
			"use -ff if that volume group is no longer needed", p.Path)
	case p.Twin != "":
		return fmt.Errorf("%w: %s and %s may be two paths to the same disk; use -ff if %s is a clone",
			ErrDuplicate, p.Path, p.Twin, p.Path)
	case p.unreadable():
		return fmt.Errorf("physical volume %s has metadata that cannot be read: "+
			"use -ff if its volume group is no longer needed", p.Path)
	}
	return nil
}

// unreadable reports whether the physical volume holds group metadata that cannot be parsed.
func (p *PV) unreadable() bool {
	return slices.ContainsFunc(p.Copies, func(c *commit.Copy) bool { return c.Text != nil && groupOf(c) == "" })
}

// Unlabel erases the label of a physical volume.
func (h *Host) Unlabel(ctx context.Context, device string, force bool) error {
	return h.withGlobalLock(ctx, "", nil, func(inv *Inventory, t *transaction) error {
		p := inv.PV(device)
		if p == nil {
			return h.notFound(device)
		}
		if err := p.checkOverwritable(force); err != nil {
			return err
		}
		d, err := t.openExclusive(p.Path)
		if err != nil {
			return err
		}
		t.relabeled = append(t.relabeled, relabeling{p.Path, p.Label.ID, ""})
		return eraseLabels(d, false)
	})
}

// notFound explains why a device is not in the inventory.
func (h *Host) notFound(device string) error {
	if err := h.Search.Admits(device); err != nil {
		return fmt.Errorf("cannot use %s: %w", device, err)
	}
	return fmt.Errorf("no physical volume found on %s", device)
}

// eraseLabels overwrites every label with zeros. If all is true, it also overwrites the other
// sectors that could hold a label.
func eraseLabels(d *disks.Disk, all bool) error {
	head := make([]byte, ondisk.LabelSpace)
	if _, err := d.ReadAt(head, 0); err != nil {
		return fmt.Errorf("%s: read the label: %w", d.Path, err)
	}
	for s := range slices.Chunk(head, ondisk.Sector) {
		if all || bytes.HasPrefix(s, []byte("LABELONE")) {
			clear(s)
		}
	}
	if _, err := d.WriteAt(head, 0); err != nil {
		return fmt.Errorf("%s: clear the label: %w", d.Path, err)
	}
	return d.Flush()
}

// setInUse records in the label whether the physical volume belongs to a group.
func (p *PV) setInUse(inUse bool) error {
	if p.Label.Version == 0 || p.Label.InUse == inUse {
		return nil
	}
	p.Label.InUse = inUse
	return p.WriteLabel()
}

// WriteLabel writes the label.
func (p *PV) WriteLabel() error {
	if _, err := p.WriteAt(p.Label.Encode(), int64(p.Label.Sector*ondisk.Sector)); err != nil {
		return fmt.Errorf("%s: write the label: %w", p.Path, err)
	}
	if err := p.Flush(); err != nil {
		return fmt.Errorf("%s: flush: %w", p.Path, err)
	}
	return nil
}
