package groups

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// The UUID of a physical volume is stored both in its label and in its group's metadata, and the
// two cannot be changed atomically. The metadata therefore first records the new UUID next to the
// old one. Then the label gets the new UUID, and finally the metadata drops the old one. A power
// failure between the steps leaves a consistent group, and the next change completes the update.
// Until then, LVM2 reports the disk as missing.

// Renew gives a physical volume of c a new UUID. The caller must call Host.Renewed after the
// change.
func (c *Change) Renew(p *PV, id ondisk.ID) {
	c.Group.Group.PV(string(p.Label.ID)).Next = id
	c.then = append(c.then, func() error {
		c.t.relabeled = append(c.t.relabeled, relabeling{p.Path, p.Label.ID, id})
		p.Label.ID = id
		return p.WriteLabel()
	})
}

// Renewed updates a group's metadata to the new UUIDs in the labels.
func (h *Host) Renewed(ctx context.Context, group string) error {
	return h.Edit(ctx, group, What{Always: true}, func(*Change) error { return nil })
}

// withAppliedUUIDs returns g with each pending UUID applied that a label already carries.
func withAppliedUUIDs(g *meta.Group, byID map[ondisk.ID]*PV) *meta.Group {
	now := g
	for i, m := range g.PVs {
		if m.Next == "" || byID[m.Next] == nil {
			continue
		}
		if now == g {
			now = g.Clone()
		}
		now.PVs[i].ID, now.PVs[i].Next = m.Next, ""
	}
	return now
}

// dropPendingUUIDs drops the pending UUIDs that were already in old and never reached a label.
func dropPendingUUIDs(old, now *meta.Group) {
	for _, m := range now.PVs {
		if was := old.PV(string(m.ID)); was != nil && was.Next == m.Next {
			m.Next = ""
		}
	}
}

// Errors returned by Ignore.
var (
	ErrIgnored = errors.New("the metadata areas are already ignored")
	ErrUsed    = errors.New("the metadata areas are already in use")
	ErrLast    = errors.New("the volume group would have no metadata area left")
)

// Ignore sets or clears the ignored flag on the metadata areas of a physical volume of c. Areas
// that become ignored still receive this change, but no later one. Areas that are no longer ignored
// take part starting with this change.
func (c *Change) Ignore(p *PV, yes bool) error {
	others := false
	for _, x := range c.Copies {
		others = others || x.Writes() && !slices.Contains(p.Copies, x)
	}
	if yes && !others && !p.ignored() {
		return ErrLast
	}
	if err := p.canIgnore(yes); err != nil {
		return err
	}
	for _, x := range p.Copies {
		if !yes {
			x.Header.Committed.Ignored = false // so that this change is written there too
			continue
		}
		c.then = append(c.then, func() error { return x.Ignore(true) })
	}
	return nil
}

func (p *PV) ignored() bool {
	for _, x := range p.Copies {
		if !x.Header.Committed.Ignored {
			return false
		}
	}
	return true
}

func (p *PV) canIgnore(yes bool) error {
	switch {
	case yes && p.ignored():
		return ErrIgnored
	case !yes && (len(p.Copies) == 0 || !p.ignored()):
		return ErrUsed
	}
	return nil
}

// Alter changes an orphan physical volume. If id is not empty, it becomes the new UUID. If ignore
// is not nil, it sets whether the metadata areas are ignored.
func (h *Host) Alter(ctx context.Context, device string, id ondisk.ID, ignore *bool) error {
	return h.withGlobalLock(ctx, "", nil, func(inv *Inventory, t *transaction) error {
		p := inv.PV(device)
		if p == nil {
			return h.notFound(device)
		}
		err := p.checkOverwritable(false)
		if err == nil && ignore != nil {
			err = p.canIgnore(*ignore)
		}
		if err == nil {
			err = t.include(nil, nil, p)
		}
		if err != nil {
			return err
		}
		if ignore != nil {
			for _, x := range p.Copies {
				if err := x.Ignore(*ignore); err != nil {
					return err
				}
			}
		}
		if id == "" {
			return nil
		}
		t.relabeled = append(t.relabeled, relabeling{p.Path, p.Label.ID, id})
		p.Label.ID = id
		return p.WriteLabel()
	})
}

// CloneRequest holds the arguments of ImportClone.
type CloneRequest struct {
	Devices []string // all devices of the cloned group
	// Name is the group's new name. A number is appended if the name is taken. If Name is empty,
	// the old name with a number is used.
	Name   string
	Import bool // also accept and import an exported group
	NewID  func() ondisk.ID
	// AddDevices adds the devices to the devices file. Devices that are already listed are always
	// updated.
	AddDevices bool
}

// ImportClone turns a clone of a volume group, such as a snapshot of its disks, into an independent
// group. It can be called again after a failure. It does not modify any other disk of the host.
func (h *Host) ImportClone(ctx context.Context, q CloneRequest) (name string, err error) {
	search := *h.Search
	search.Named = q.Devices
	clone := *h
	clone.Search, clone.Backups = &search, nil // the existing backups belong to the original
	var listed []string
	for i, d := range q.Devices {
		if slices.ContainsFunc(q.Devices[:i], func(o string) bool { return disks.Same(o, d) }) {
			return "", fmt.Errorf("device %s is specified twice", d)
		}
		unseen := h.Search.Sees(d, "")
		if unseen != nil && !h.Search.Lists(d) {
			return "", fmt.Errorf("cannot use %s: %w", d, unseen)
		}
		if unseen == nil || q.AddDevices {
			listed = append(listed, d)
		}
		unused, err := h.Search.Open(d, disks.Alone)
		if err == nil {
			if unused.Served() {
				err = errors.New("it backs a LUN, so it is the original and not a clone")
			}
			err = errors.Join(err, unused.Close())
		}
		if err != nil {
			return "", fmt.Errorf("cannot use %s: %w", d, err)
		}
	}

	old, err := clone.cloneGroupName(q)
	if err != nil {
		return "", err
	}
	if name, err = h.freeName(old, q); err != nil {
		return "", err
	}
	var renewed []relabeling
	err = clone.Edit(ctx, old, What{Global: true, Exported: q.Import, Always: true, one: true}, func(c *Change) error {
		if c.Group.Shared() {
			return fmt.Errorf("%w: use lvm2's vgimportclone to import a clone of %s", ErrShared, old)
		}
		if c.Is(meta.Exported) {
			c.Export(false)
		}
		c.Group.Group.ID = q.NewID()
		return c.Group.Group.SetName(name)
	})
	if err != nil || h.Test {
		return name, err
	}
	clone.Backups = h.Backups
	err = clone.Edit(ctx, name, What{Global: true}, func(c *Change) error {
		for _, p := range c.PVs {
			id := q.NewID()
			if slices.Contains(listed, p.Path) {
				renewed = append(renewed, relabeling{p.Path, p.Label.ID, id})
			}
			c.Renew(p, id)
		}
		return nil
	})
	if err == nil {
		err = h.updateDevicesFile(ctx, renewed)
	}
	if err == nil {
		err = clone.Renewed(ctx, name)
	}
	return name, err
}

// cloneGroupName returns the name of the single group on the request's devices.
func (h *Host) cloneGroupName(q CloneRequest) (name string, err error) {
	found, err := h.Search.Find()
	if err != nil {
		return "", err
	}
	inv := scan(found, false, true)
	defer func() { err = errors.Join(err, inv.Close()) }()
	for _, d := range q.Devices {
		switch p := inv.PV(d); {
		case p == nil:
			return "", fmt.Errorf("%s is not a physical volume", d)
		case p.Group == nil:
			return "", fmt.Errorf("devices must be from the same VG: %s is not in the volume group of %s", d, q.Devices[0])
		case p.Group.Is(meta.Exported) && !q.Import:
			return "", fmt.Errorf("VG %s is exported, use the --import option", p.Group.Name)
		}
	}
	return inv.Groups[0].Name, nil
}

// freeName returns an unused group name, derived from the requested name or from the old name.
func (h *Host) freeName(old string, q CloneRequest) (string, error) {
	found, err := h.Search.Find()
	if err != nil {
		return "", err
	}
	// Skip the clone's own devices, because an earlier attempt may already have renamed it.
	found = slices.DeleteFunc(found, func(f disks.Found) bool {
		return slices.ContainsFunc(q.Devices, func(d string) bool { return disks.Same(d, f.Path) })
	})
	inv := Scan(found, false)
	if err := inv.Close(); err != nil {
		return "", err
	}
	name, base := q.Name, q.Name
	if base == "" {
		name, base = old+"1", old
	}
	for i := 1; ; i++ {
		if err := meta.CheckName(name); err != nil {
			return "", err
		}
		if inv.Vacant(name) == nil {
			return name, nil
		}
		name = fmt.Sprint(base, i)
	}
}
