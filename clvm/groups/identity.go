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

// A physical volume has its UUID in its label and in the metadata of its group, which cannot change in one moment.
// So the metadata first name the next one beside it; then the label gets that, and the metadata follow. A cut in
// between leaves a group that is whole, and that the next change brings to its end. LVM2 sees a disk missing until
// then.

// Renew gives a physical volume of c another UUID. Renewed is called after the change.
func (c *Change) Renew(p *PV, id ondisk.ID) {
	c.Group.Group.PV(string(p.Label.ID)).Next = id
	c.then = append(c.then, func() error {
		c.t.relabeled = append(c.t.relabeled, relabeling{p.Path, p.Label.ID, id})
		p.Label.ID = id
		return p.WriteLabel()
	})
}

// Renewed has the metadata of a group follow the labels.
func (h *Host) Renewed(ctx context.Context, group string) error {
	return h.Edit(ctx, group, What{Always: true}, func(*Change) error { return nil })
}

// current is a group with the UUIDs that its labels have by now.
func current(g *meta.Group, byID map[ondisk.ID]*PV) *meta.Group {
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

// forget drops UUIDs that old names as the next ones, and that came to nothing.
func forget(old, now *meta.Group) {
	for _, m := range now.PVs {
		if was := old.PV(string(m.ID)); was != nil && was.Next == m.Next {
			m.Next = ""
		}
	}
}

// Errors of Ignore.
var (
	ErrIgnored = errors.New("its metadata areas are ignored already")
	ErrUsed    = errors.New("its metadata areas are in use already")
	ErrLast    = errors.New("the group would have no metadata area")
)

// Ignore has the metadata areas of a physical volume of c take no part in changes from the next one on, or again with
// this one.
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
			x.Header.Committed.Ignored = false // the change is written there, too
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

// Alter changes a physical volume that no group has: it gets another UUID, unless id is empty, and its metadata areas
// are ignored or not, unless that is nil.
func (h *Host) Alter(ctx context.Context, device string, id ondisk.ID, ignore *bool) error {
	return h.global(ctx, "", nil, func(inv *Inventory, t *transaction) error {
		p := inv.PV(device)
		if p == nil {
			return h.notFound(device)
		}
		err := p.free(false)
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

// CloneRequest is what ImportClone does.
type CloneRequest struct {
	Devices []string // all that the copy of the group has
	Name    string   // of the group from then on, with a number if it is taken; empty: that of before, with one
	Import  bool     // also one that is exported
	NewID   func() ondisk.ID
	// AddDevices adds the devices to the devices file. Those that it lists already are always updated.
	AddDevices bool
}

// ImportClone makes a copy of a volume group, such as a snapshot of its disks, a group of its own. After a failure
// it can be called again. Of the machine's other disks none is touched.
func (h *Host) ImportClone(ctx context.Context, q CloneRequest) (name string, err error) {
	search := *h.Search
	search.Named = q.Devices
	clone := *h
	clone.Search, clone.Backups = &search, nil // those that there are belong to the original
	var listed []string
	for i, d := range q.Devices {
		if slices.ContainsFunc(q.Devices[:i], func(o string) bool { return disks.Same(o, d) }) {
			return "", fmt.Errorf("%s is named twice", d)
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
				err = errors.New("a LUN is served from it, so it is the original and not a copy")
			}
			err = errors.Join(err, unused.Close())
		}
		if err != nil {
			return "", fmt.Errorf("cannot use %s: %w", d, err)
		}
	}

	old, err := clone.only(q)
	if err != nil {
		return "", err
	}
	if name, err = h.freeName(old, q); err != nil {
		return "", err
	}
	var renewed []relabeling
	err = clone.Edit(ctx, old, What{Global: true, Exported: q.Import, Always: true, one: true}, func(c *Change) error {
		if c.Group.Shared() {
			return fmt.Errorf("%w: lvm2 imports a copy of %s", ErrShared, old)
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
		err = h.record(ctx, renewed)
	}
	if err == nil {
		err = clone.Renewed(ctx, name)
	}
	return name, err
}

// only is the one group on the devices of a request.
func (h *Host) only(q CloneRequest) (name string, err error) {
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
			return "", fmt.Errorf("devices must be from the same VG: %s is not of that of %s", d, q.Devices[0])
		case p.Group.Is(meta.Exported) && !q.Import:
			return "", fmt.Errorf("VG %s is exported, use the --import option", p.Group.Name)
		}
	}
	return inv.Groups[0].Name, nil
}

// freeName is a name that no group has, made of the one that was asked for or of that of before.
func (h *Host) freeName(old string, q CloneRequest) (string, error) {
	found, err := h.Search.Find()
	if err != nil {
		return "", err
	}
	found = slices.DeleteFunc(found, func(f disks.Found) bool { // a former try may have come so far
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
