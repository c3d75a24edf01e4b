// Package groups finds the volume groups on a host's disks and changes them under their locks.
// Scanning never writes to a disk, whatever state the groups are in.
package groups

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/blockhouse-san/blockhouse/clvm/commit"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// PV is a physical volume: a device with an LVM2 label.
type PV struct {
	*disks.Disk
	Label  ondisk.Label
	Copies []*commit.Copy
	// Group is nil for an orphan physical volume. Member is the physical volume's entry in the
	// group's metadata.
	Group  *Group
	Member *meta.PV
	// Twin is the path of another device with the same label, which is either a second path to the
	// same disk or a clone. A group with such a duplicate cannot be changed.
	Twin string
	// Outdated is the name of the group that this physical volume's stale metadata describes. That
	// group has since been changed without this physical volume.
	Outdated string
}

// Group is a volume group as currently recorded on its disks.
type Group struct {
	*meta.Group
	commit.State
	Copies []*commit.Copy
	PVs    []*PV
	// Missing lists the physical volumes whose device was not found.
	Missing []*meta.PV
}

// Inventory is the result of a scan.
type Inventory struct {
	PVs    []*PV
	Groups []*Group
	// Warnings holds human-readable messages about damaged labels and unreadable devices.
	Warnings []string

	one bool // treat all devices as one group, whatever their metadata says
}

// Close closes the devices.
func (inv *Inventory) Close() error {
	var errs []error
	for _, p := range inv.PVs {
		errs = append(errs, p.Close())
	}
	return errors.Join(errs...)
}

// Scan reads the labels and metadata of devices. Normally only one of the metadata copies with the
// same checksum is read. If verify is true, every copy is read.
func Scan(found []disks.Found, verify bool) *Inventory { return scan(found, verify, false) }

func scan(found []disks.Found, verify, one bool) *Inventory {
	type result struct {
		pv   *PV
		warn string
	}
	known := &commit.Known{}
	if verify {
		known = nil
	}
	results := make([]result, len(found))
	var wg sync.WaitGroup
	room := make(chan struct{}, 64)
	for i, f := range found {
		wg.Go(func() {
			room <- struct{}{}
			defer func() { <-room }()
			pv, err := readDevice(f, known)
			if err != nil {
				results[i].warn = fmt.Sprintf("%s: %v", f.Path, err)
			}
			results[i].pv = pv
		})
	}
	wg.Wait()

	inv := &Inventory{one: one}
	for _, r := range results {
		if r.warn != "" {
			inv.Warnings = append(inv.Warnings, r.warn)
		}
		if r.pv != nil {
			inv.PVs = append(inv.PVs, r.pv)
		}
	}
	inv.assignToGroups()
	return inv
}

// readDevice opens a device and reads its label and metadata. It returns nil for a device without a
// label.
func readDevice(f disks.Found, known *commit.Known) (*PV, error) {
	d, err := f.Open(disks.Read)
	if err != nil {
		return nil, err
	}
	p, err := Read(d, known)
	if err == nil && f.IDs != nil && !slices.Contains(f.IDs, string(p.Label.ID)) {
		err = ondisk.ErrNoLabel
	}
	if err == nil {
		err = p.inArray()
	}
	if err != nil {
		if errors.Is(err, ondisk.ErrNoLabel) {
			err = nil
		}
		return nil, errors.Join(err, d.Close())
	}
	return p, nil
}

// inArray returns an error if the device is a member of a RAID array that holds the physical
// volume.
func (p *PV) inArray() error {
	if p.Label.Size == uint64(p.Size) {
		return nil
	}
	// lvm2's pvresize leaves the old size in the label, so take the range of the extents from the
	// metadata.
	var extents []disks.Allocation
	for _, c := range p.Copies {
		if c.Text == nil {
			continue
		}
		if g, err := c.Text.Group(); err == nil && g.PV(string(p.Label.ID)) != nil {
			m := g.PV(string(p.Label.ID))
			off, n := span(g, meta.Run{PV: m, Extents: m.Extents})
			extents = append(extents, disks.Allocation{Offset: off, Length: n, Volume: g.Name})
		}
	}
	p.Protect(extents, nil)
	return p.InArray()
}

// Read reads the label and the metadata areas of an open device.
func Read(d *disks.Disk, known *commit.Known) (*PV, error) {
	head := make([]byte, ondisk.LabelSpace)
	if _, err := d.ReadAt(head, 0); err != nil {
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			err = ondisk.ErrNoLabel // too small for a label
		}
		return nil, err
	}
	l, err := ondisk.DecodeLabel(head)
	if err != nil {
		return nil, err
	}
	p := &PV{Disk: d, Label: l}
	for _, a := range l.Metadata {
		c := &commit.Copy{Device: d.Path, PV: l.ID, Disk: d, Area: a}
		c.Read(known)
		p.Copies = append(p.Copies, c)
	}
	return p, nil
}

// assignToGroups assigns the physical volumes to their groups.
func (inv *Inventory) assignToGroups() {
	slices.SortFunc(inv.PVs, func(a, b *PV) int { return strings.Compare(a.Path, b.Path) })
	byID := map[ondisk.ID]*PV{}
	copies := map[ondisk.ID][]*commit.Copy{}
	var order []ondisk.ID
	for _, p := range inv.PVs {
		if other := byID[p.Label.ID]; other != nil {
			p.Twin, other.Twin = other.Path, p.Path
		} else {
			byID[p.Label.ID] = p
		}
		for _, c := range p.Copies {
			switch {
			case c.Err != nil:
				inv.Warnings = append(inv.Warnings, fmt.Sprintf("%s: %v", p.Path, c.Err))
			case c.Text != nil:
				g, err := c.Text.Group()
				if err != nil {
					inv.Warnings = append(inv.Warnings, fmt.Sprintf("%s: %v", p.Path, err))
					continue
				}
				of := g.ID
				if inv.one {
					of = ""
				}
				if copies[of] == nil {
					order = append(order, of)
				}
				copies[of] = append(copies[of], c)
			}
		}
	}

	var all []*Group
	claims := map[ondisk.ID]int{} // number of groups that list each physical volume
	for _, id := range order {
		s := commit.Resolve(copies[id])
		if s.Group == nil {
			continue
		}
		g := &Group{Group: withAppliedUUIDs(s.Group, byID), State: s}
		all = append(all, g)
		for _, m := range g.Group.PVs {
			claims[m.ID]++
		}
	}

	for _, g := range all {
		for _, m := range g.Group.PVs {
			p := byID[m.ID]
			if p == nil || claims[m.ID] > 1 && !p.holds(g.ID) {
				g.Missing = append(g.Missing, m)
				continue
			}
			p.Group, p.Member = g, m
			p.dropForeignMetadata(g.ID)
			g.PVs = append(g.PVs, p)
			g.Copies = append(g.Copies, p.Copies...)
		}
		// Resolve again with the members' areas. This adds areas that hold no text, and drops the
		// areas of physical volumes that were removed from the group.
		g.State = commit.Resolve(g.Copies)
		if g.State.Group == nil { // no member has a copy, so the group now lives on other disks
			continue
		}
		g.Group = withAppliedUUIDs(g.State.Group, byID)
		inv.Groups = append(inv.Groups, g)
	}
	for _, p := range inv.PVs {
		for _, c := range p.Copies {
			if p.Group != nil || c.Text == nil {
				continue
			}
			if g, err := c.Text.Group(); err == nil {
				p.Outdated = g.Name
			}
		}
	}
	slices.SortFunc(inv.Groups, func(a, b *Group) int { return strings.Compare(a.Name, b.Name) })
}

// holds reports whether the physical volume's own metadata belongs to the group. The stale metadata
// of a disk that was missing can list a physical volume that has since left that group and joined
// another one.
func (p *PV) holds(group ondisk.ID) bool {
	return slices.ContainsFunc(p.Copies, func(c *commit.Copy) bool { return groupOf(c) == group })
}

// groupOf returns the UUID of the group whose metadata the area holds, or "" if the area has no
// readable metadata.
func groupOf(c *commit.Copy) ondisk.ID {
	if c.Text == nil {
		return ""
	}
	g, err := c.Text.Group()
	if err != nil {
		return ""
	}
	return g.ID
}

// dropForeignMetadata drops the metadata texts of other groups, so that the next change overwrites
// them.
func (p *PV) dropForeignMetadata(group ondisk.ID) {
	for _, c := range p.Copies {
		if id := groupOf(c); id != "" && id != group {
			c.Text = nil
		}
	}
}

// Errors returned by lookups.
var (
	ErrNotFound = errors.New("not found")
	ErrTwice    = errors.New("the name is ambiguous")
)

// Group finds a group by its name or its UUID.
func (inv *Inventory) Group(name string) (*Group, error) {
	var found []*Group
	for _, g := range inv.Groups {
		if g.Name == name || g.ID.String() == name || string(g.ID) == name {
			found = append(found, g)
		}
	}
	switch len(found) {
	case 0:
		return nil, fmt.Errorf("volume group %q %w", name, ErrNotFound)
	case 1:
		return found[0], nil
	}
	return nil, fmt.Errorf("volume group %q: %w (UUIDs %s and %s): specify the volume group by its UUID",
		name, ErrTwice, found[0].ID, found[1].ID)
}

// PV returns the physical volume with the given device path or UUID, or nil.
func (inv *Inventory) PV(name string) *PV {
	for _, p := range inv.PVs {
		if p.Path == name || p.Label.ID.String() == name || string(p.Label.ID) == name {
			return p
		}
	}
	for _, p := range inv.PVs {
		if disks.Same(p.Path, name) {
			return p
		}
	}
	return nil
}

// Device returns the path at which a physical volume of the group was found, or "[unknown]".
func (g *Group) Device(m *meta.PV) string {
	for _, p := range g.PVs {
		if p.Member.ID == m.ID {
			return p.Path
		}
	}
	return "[unknown]"
}

// Errors returned for a group that cannot be changed at present.
var (
	ErrMissing   = errors.New("a physical volume is missing")
	ErrDuplicate = errors.New("two devices have the same physical volume UUID")
	ErrShared    = errors.New("the volume group is shared, but cluster locking is not available")
	ErrShrunk    = errors.New("a device is smaller than its physical volume")
	ErrHost      = errors.New("the volume group belongs to another host")
)

// Check returns all inconsistencies of the group as one error, or nil. This includes devices that
// are too small for the extents that the metadata assigns to them.
func (g *Group) Check() error { return errors.Join(g.Group.Check(), g.Shrunk()) }

// Shrunk returns an error for each device that is smaller than the group's metadata requires, or
// nil.
func (g *Group) Shrunk() error {
	var errs []error
	for _, p := range g.PVs {
		if end := (p.Member.Start + p.Member.Extents*g.ExtentSize) * meta.SectorSize; end > uint64(p.Size) {
			errs = append(errs, fmt.Errorf("%w: %s has %d bytes, but the extents of volume group %s end at byte %d",
				ErrShrunk, p.Path, p.Size, g.Name, end))
		}
	}
	return errors.Join(errs...)
}

// Changeable returns an error if the group must not be changed. If missing is true, missing
// physical volumes are tolerated.
func (g *Group) Changeable(missing bool) error {
	if g.Err != nil {
		return g.Err
	}
	if err := errors.Join(g.Writable(), g.Shrunk()); err != nil {
		return fmt.Errorf("cannot change volume group %s: %w", g.Name, err)
	}
	for _, p := range g.PVs {
		if p.Twin != "" {
			return fmt.Errorf("%w: %s and %s; select the correct device with --devices, "+
				"or give the clone a new UUID with vgimportclone", ErrDuplicate, p.Path, p.Twin)
		}
	}
	if len(g.Missing) > 0 && !missing {
		return fmt.Errorf("%w: %s (%s) of volume group %s; reconnect it, repair its label with pvcreate --uuid, "+
			"or remove it with %s",
			ErrMissing, g.Missing[0].Device, g.Missing[0].ID, g.Name, advice.Shell("vgreduce --removemissing %s", g.Name))
	}
	for _, p := range g.PVs {
		if m := g.PV(string(p.Label.ID)); !missing && m.Is(meta.Missing) && g.holdsData(m) {
			return fmt.Errorf("%w: %s was missing while volume group %s was changed\nnext: %s",
				ErrMissing, p.Path, g.Name, advice.Shell("vgextend --restoremissing %s %s", g.Name, p.Path))
		}
	}
	return nil
}

// holdsData reports whether a volume has extents on the physical volume.
func (g *Group) holdsData(m *meta.PV) bool {
	n, err := g.Within(nil, []meta.Run{{PV: m, Extents: m.Extents}})
	return n > 0 || err != nil
}
