package lvmap

import (
	"errors"
	"slices"
	"sort"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// lvm2 may shrink or move a volume of a local group that is open here, and may remove one that has no
// placeholder. The volume's old extents are then free and can be allocated to another volume.

// ErrTaken is returned for an open volume that has lost its extents or may no longer be served. The
// volume has to be reopened.
var ErrTaken = errors.New("the logical volume was removed, reduced or moved while it was open")

// Taken returns an error if the volume was stopped, for example because Watch.Look found that it no
// longer owns its extents. A stopped volume refuses all reads and writes.
func (d *Device) Taken() error {
	if err := d.taken.Load(); err != nil {
		return *err
	}
	return nil
}

// checkExtents checks whether the volume still owns its extents, stops it if not, and updates its
// known size. It returns the group that now contains the volume, even after a rename. It returns
// nil if no visible group contains the volume, or if the volume may no longer be served.
func (d *Device) checkExtents(inv *groups.Inventory) *groups.Group {
	d.mu.RLock()
	defer d.mu.RUnlock()
	own, _ := inv.Group(string(d.vg))
	if d.mu.closed || own != nil && own.Err != nil {
		return nil
	}
	// vgcfgrestore lowers the sequence number, so metadata with a lower number is ignored only if a
	// newer copy may be on a missing or damaged disk.
	if own != nil && own.Seqno < d.mu.seqno && len(own.Missing)+len(own.Damaged) > 0 {
		return own
	}
	// vgsplit moves the volume to another group together with its disks. A cloned group has the
	// same volume UUID, but on other disks.
	for _, g := range inv.Groups {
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
			if g.Name == d.group && d.findIn(g) == g.LVs[i] { // otherwise Resize would not find the volume
				d.has.Store(sizeOf(runsWithinBlockSize(g, runs, d.mu.info.BlockSize)))
			}
			return g
		}
	}
	if own != nil || d.disowned(inv) {
		d.stop(ErrTaken)
	}
	return nil
}

// isOn reports whether p is one of the volume's disks. The caller holds d.mu.
func (d *Device) isOn(p *groups.PV) bool { return d.mu.disks[p.Label.ID] != nil }

// disowned reports whether the label of one of the volume's disks shows that the disk belongs to no
// group or to another group. This distinguishes a removed group from a group whose disks are
// missing. The caller holds d.mu.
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

// saysInUse is the first label version that records whether the disk belongs to a group.
const saysInUse = 2

// covers reports whether runs maps every byte of the open device to the same location as the
// current mapping. The caller holds d.mu.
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

// renamed reports whether the disk that was opened under the UUID was has since been given the UUID
// now. The caller holds d.mu.
func (d *Device) renamed(was, now ondisk.ID) bool {
	if id, _ := d.newIDs.Load(was); id == now {
		return true
	}
	l, _ := d.mu.disks[was].ReadLabel() // a failed read yields no UUID
	d.newIDs.Store(was, l.ID)
	return l.ID == now
}

// runAt returns the run that contains the volume offset pos, or nil if pos is past the end.
func runAt(runs []run, pos int64) *run {
	i := sort.Search(len(runs), func(i int) bool { return runs[i].start > pos }) - 1
	if i < 0 || pos >= runs[i].start+runs[i].size {
		return nil
	}
	return &runs[i]
}

// place maps a volume offset within this run to a physical volume and an offset on it.
func (r *run) place(pos int64) place {
	chunk, within := (pos-r.start)/r.chunk, (pos-r.start)%r.chunk
	n := int64(len(r.on))
	p := r.on[chunk%n]
	p.off += chunk/n*r.chunk + within
	return p
}
