package lvmap

import (
	"errors"
	"slices"
	"sort"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// lvm2 does not see who has a volume of a local group open: it removes it, makes it smaller or moves it elsewhere. What the
// volume had is free then, and another one gets it.

// ErrTaken reports an open volume that has lost its extents or may no longer be served. It has to be opened again.
var ErrTaken = errors.New("it was removed, made smaller or moved while it was open")

// Taken tells whether Look has found that the extents of the volume are not its own any more: nothing is read or written.
func (d *Device) Taken() error {
	if err := d.taken.Load(); err != nil {
		return *err
	}
	return nil
}

// keeps sees whether the volume still has its extents, and how many. It returns the group that has it, under whichever
// name; nil: none does, or none that can be seen.
func (d *Device) keeps(inv *groups.Inventory) *groups.Group {
	d.mu.RLock()
	defer d.mu.RUnlock()
	own, _ := inv.Group(string(d.vg))
	if d.mu.closed || own != nil && own.Err != nil {
		return nil
	}
	// vgcfgrestore lowers the sequence number, so a lower one is only ignored if a newer copy may be out of sight.
	if own != nil && own.Seqno < d.mu.seqno && len(own.Missing)+len(own.Damaged) > 0 {
		return own
	}
	for _, g := range inv.Groups { // vgsplit gives it to another group, with its disks; a copy has others
		i := slices.IndexFunc(g.LVs, func(v *meta.LV) bool { return v.ID == d.lv })
		if i < 0 || g != own && !slices.ContainsFunc(g.PVs, d.isOn) {
			continue
		}
		if runs, err := layout(g, g.LVs[i]); err == nil && d.covers(g, runs) {
			if err := d.stillValid(g, g.LVs[i]); err != nil {
				d.stop(invalidError{err})
				return nil
			}
			id := g.ID
			d.vgNow.Store(&id)
			d.autoactivates.Store(!d.shared && !g.LVs[i].Is(meta.NoAutoActivate))
			if g.Name == d.group && g.LVs[i].Name == d.volume { // by which Resize finds it
				d.has.Store(sizeOf(fitting(g, runs, d.mu.info.BlockSize)))
			}
			return g
		}
	}
	if own != nil || d.disowned(inv) {
		d.stop(ErrTaken)
	}
	return nil
}

// isOn tells whether a disk is one of the volume's. The caller holds d.mu.
func (d *Device) isOn(p *groups.PV) bool { return d.mu.disks[p.Label.ID] != nil }

// disowned tells whether a disk of the volume says that it is no group's, or another one's. That tells a group that was
// removed from one whose disks are away. The caller holds d.mu.
func (d *Device) disowned(inv *groups.Inventory) bool {
	head := make([]byte, ondisk.LabelSpace)
	for _, disk := range d.mu.disks {
		if _, err := disk.ReadAt(head, 0); err != nil {
			continue
		}
		l, err := ondisk.DecodeLabel(head)
		if errors.Is(err, ondisk.ErrNoLabel) || err == nil && l.Version >= saysInUse && !l.InUse {
			return true
		}
		if p := inv.PV(string(l.ID)); err == nil && p != nil && p.Group != nil {
			return true
		}
	}
	return false
}

// saysInUse is the version of labels since which they tell whether a group has the disk.
const saysInUse = 2

// covers tells whether by the map runs all that is open lies where it did. The caller holds d.mu.
func (d *Device) covers(g *groups.Group, runs []run) bool {
	unit := int64(g.ExtentSize * meta.SectorSize)
	for pos := int64(0); pos < d.mu.info.Size; pos += unit {
		was, now := runAt(d.mu.runs, pos), runAt(runs, pos)
		if now == nil {
			return false
		}
		end := min(was.start+was.size, now.start+now.size)
		step := min(was.chunk, now.chunk)
		for i := range max(len(was.on), len(now.on)) { // each stripe
			p := pos + int64(i)*step
			if p >= end {
				break
			}
			a, b := was.place(p), now.place(p)
			if a.off != b.off || a.pv != b.pv && !d.renamed(a.pv, b.pv) {
				return false
			}
		}
	}
	return true
}

// renamed reports whether the open disk with one UUID has got the other. The caller holds d.mu.
func (d *Device) renamed(was, now ondisk.ID) bool {
	if id, _ := d.newIDs.Load(was); id == now {
		return true
	}
	l, _ := d.mu.disks[was].ReadLabel() // a failed read yields no UUID
	d.newIDs.Store(was, l.ID)
	return l.ID == now
}

// runAt is the run that has a byte of the volume, nil behind its end.
func runAt(runs []run, pos int64) *run {
	i := sort.Search(len(runs), func(i int) bool { return runs[i].start > pos }) - 1
	if i < 0 || pos >= runs[i].start+runs[i].size {
		return nil
	}
	return &runs[i]
}

// place is where a byte of the volume lies that the run has.
func (r *run) place(pos int64) place {
	chunk, within := (pos-r.start)/r.chunk, (pos-r.start)%r.chunk
	n := int64(len(r.on))
	p := r.on[chunk%n]
	p.off += chunk/n*r.chunk + within
	return p
}
