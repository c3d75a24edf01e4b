package lvmap

import (
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/commit"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// Watch detects open volumes that were extended or taken away without notification, as lvm2 does.
// While a group is unchanged, checking all of its volumes costs one label read and one header read
// per disk.
type Watch struct {
	seen map[*Device][]metadataMark // marks of the metadata against which each volume was last validated
}

// metadataMark identifies a metadata area that takes part in a group's changes, and the location of
// the committed text in it. The disks of a volume may have no such area.
type metadataMark struct {
	path string
	pv   ondisk.ID
	area ondisk.Area
	text ondisk.Location
}

// marksOf returns one mark for each disk of the group that has a metadata area in use. All disks
// are watched, because any one of them may miss a change if the writer cannot see it.
func marksOf(g *groups.Group) (marks []metadataMark) {
	for _, p := range g.PVs {
		if i := slices.IndexFunc(p.Copies, func(c *commit.Copy) bool { return c.Writes() && c.Text != nil }); i >= 0 {
			marks = append(marks, metadataMark{p.Path, p.Label.ID, p.Copies[i].Area, p.Copies[i].Header.Committed})
		}
	}
	return marks
}

// unchanged reports whether the metadata area is readable and unchanged.
func (m metadataMark) unchanged() bool {
	disk, err := disks.Open(m.path, disks.Read)
	if err != nil {
		return false
	}
	defer disk.Close()
	if l, err := disk.ReadLabel(); err != nil || l.ID != m.pv {
		return false
	}
	b := make([]byte, ondisk.Sector)
	if _, err := disk.ReadAt(b, int64(m.area.Offset)); err != nil {
		return false
	}
	h, err := ondisk.DecodeHeader(b, m.area)
	return err == nil && h.Committed == m.text
}

// Has returns the last known size of the volume on its disks. The result exceeds the size in Info
// if the volume was extended.
func (d *Device) Has() int64 { return d.has.Load() }

// Look updates each open volume's size (see Has) and checks that the volume still owns its extents
// (see Taken).
func (w *Watch) Look(ctx context.Context, open []*Device) {
	now := map[*Device][]metadataMark{}
	stands := map[metadataMark]bool{}
	var changed []*Device
	for _, d := range open {
		marks := w.seen[d]
		moved := slices.ContainsFunc(marks, func(m metadataMark) bool {
			if _, read := stands[m]; !read {
				stands[m] = m.unchanged()
			}
			return !stands[m]
		})
		switch {
		case len(marks) > 0 && !moved:
			now[d] = marks
		// A volume whose disks are unreachable cannot write, so it needs no check.
		case (d.Taken() == nil || d.suspended()) && d.reach() == nil:
			changed = append(changed, d)
		}
	}
	w.seen = now
	if len(changed) > 0 && ctx.Err() == nil {
		w.validate(changed)
	}
	for _, d := range open {
		d.valid.Store(d.suspended() && len(w.seen[d]) > 0 && !d.active.Load())
	}
}

// validate reads the metadata and validates the volumes against it. A volume for which the result
// is inconclusive is checked again by the next Look. validate takes no lock, because a change
// replaces a group's metadata atomically.
func (w *Watch) validate(all []*Device) {
	inv := rescan(all)
	defer inv.Close()
	for _, d := range all {
		if g := d.checkExtents(inv); g != nil {
			d.recordGroupDisks(g)
			w.seen[d] = marksOf(g)
		}
	}
}
