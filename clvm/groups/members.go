package groups

import (
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/commit"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// NewID returns a random UUID.
func NewID() ondisk.ID {
	var b [32]byte
	_, _ = rand.Read(b[:]) // crypto/rand never fails
	return ondisk.NewID(b)
}

// Admit adds devices to the group. A device that is not yet a physical volume is passed to wipe,
// labeled as n describes, and returned in fresh. c must come from EditWith or CreateWith.
func (c *Change) Admit(devices []string, n NewPV, wipe func(*disks.Disk) error) (fresh []string, err error) {
	for i, device := range devices {
		if slices.ContainsFunc(devices[:i], func(other string) bool { return disks.Same(other, device) }) {
			return nil, fmt.Errorf("device %s is specified twice", device)
		}
		p := c.All.PV(device)
		if p == nil {
			// Without an entry in the devices file, the next scan would not find a plain file.
			if err := c.t.host.Search.Sees(device, ""); err != nil && !c.t.host.Search.Lists(device) {
				return nil, fmt.Errorf("cannot use %s: %w", device, err)
			}
			n.ID = NewID()
			if p, err = c.t.label(c.All, device, n, wipe); err != nil {
				return nil, err
			}
			fresh = append(fresh, device)
		} else {
			if err := c.t.host.Search.Sees(p.Path, string(p.Label.ID)); err != nil && !c.t.host.Search.Lists(p.Path) {
				return nil, fmt.Errorf("cannot use %s: %w", device, err)
			}
			c.t.relabeled = append(c.t.relabeled, relabeling{p.Path, p.Label.ID, p.Label.ID})
		}
		if err := c.Join(p); err != nil {
			return nil, err
		}
	}
	return fresh, nil
}

// Trial returns an error if the devices could not join g, and otherwise the devices that would be
// labeled. It writes nothing.
//
// Deprecated: Change.Admit validates all devices before anything is written.
func (h *Host) Trial(inv *Inventory, g *Group, devices []string, n NewPV,
	look func(string, *disks.Disk) error) (fresh []string, err error) {
	t := &transaction{host: h}
	fresh, err = (&Change{Group: g, All: inv, t: t}).Admit(devices, n, func(d *disks.Disk) error { return look(d.Path, d) })
	return fresh, errors.Join(err, t.close())
}

// Join adds an orphan physical volume to the group.
func (c *Change) Join(p *PV) error {
	if err := c.Resizeable(); err != nil {
		return err
	}
	switch {
	case p.Twin != "":
		return fmt.Errorf("%w: %s and %s", ErrDuplicate, p.Path, p.Twin)
	case p.Group != nil:
		return fmt.Errorf("physical volume %s is %w by volume group %s", p.Path, meta.ErrInUse, p.Group.Name)
	case p.Outdated == "": // otherwise its former group is known to have dropped it
		if err := p.checkOverwritable(false); err != nil {
			return err
		}
	}
	for _, copy := range p.Copies {
		if copy.Err != nil {
			return fmt.Errorf("%s: %w: reinitialize the device with %s", p.Path, copy.Err,
				advice.Shell("pvcreate -ff %s", p.Path))
		}
	}
	if err := c.checkSectors(p); err != nil {
		return err
	}
	// The label may limit the physical volume to the start of its device.
	size := p.Size
	if p.Label.Size != 0 {
		size = min(size, int64(p.Label.Size))
	}
	m, err := c.Group.Group.Add(p.Label, p.Path, size)
	if err != nil {
		return err
	}
	p.Group, p.Member = c.Group, m
	c.PVs = append(c.PVs, p)
	c.Copies = append(c.Copies, p.Copies...)
	return nil
}

// checkSectors returns an error if the sector size of p does not suit the group. A volume that grew
// onto larger sectors could no longer be read by its filesystem or served as the same LUN.
func (c *Change) checkSectors(p *PV) error {
	if c.ExtentSize*meta.SectorSize < uint64(p.Sector()) {
		return fmt.Errorf("the extent size of volume group %s is smaller than the %d-byte sectors of %s",
			c.Name, p.Sector(), p.Path)
	}
	if len(c.PVs) == 0 || c.t != nil && c.t.host.Search.Conf.Bool("devices/allow_mixed_block_sizes", false) ||
		slices.ContainsFunc(c.PVs, func(member *PV) bool { return member.Sector() == p.Sector() }) {
		return nil
	}
	return fmt.Errorf("devices have inconsistent logical block sizes: %s has %d bytes, but %s has %d\n"+
		"next: use another volume group, or set devices/allow_mixed_block_sizes in lvm.conf", c.PVs[0].Path,
		c.PVs[0].Sector(), p.Path, p.Sector())
}

// Leave removes a physical volume from the group. Its metadata areas are cleared only after the
// remaining copies no longer list it.
func (c *Change) Leave(p *PV) error {
	if err := c.Resizeable(); err != nil {
		return err
	}
	m := c.Group.Group.PV(string(p.Label.ID))
	if m == nil {
		return fmt.Errorf("physical volume %s is not in volume group %s", p.Path, c.Name)
	}
	others := slices.DeleteFunc(slices.Clone(c.Copies), func(x *commit.Copy) bool { return x.PV == p.Label.ID })
	if len(c.Group.Group.PVs) > 1 && !slices.ContainsFunc(others, (*commit.Copy).Writes) {
		return fmt.Errorf("%w: %s holds the last metadata area of volume group %s", meta.ErrInUse, p.Path, c.Name)
	}
	if err := c.Group.Group.Remove(m); err != nil {
		return err
	}
	c.Copies = others
	c.then = append(c.then, func() error { return release(p) })
	return nil
}

// release turns physical volumes into orphans. The metadata is cleared last. The group exists as
// long as one copy remains, and its next change corrects any label that already says otherwise.
func release(l ...*PV) error {
	for _, p := range l {
		if err := p.setInUse(false); err != nil {
			return err
		}
	}
	for _, p := range l {
		for _, c := range p.Copies {
			if err := c.Clear(); err != nil {
				return err
			}
		}
	}
	return nil
}
