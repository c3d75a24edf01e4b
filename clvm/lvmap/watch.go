package lvmap

import (
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/commit"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// Watch finds out which open volumes somebody has made larger or taken away, and told nobody: lvm2 does so. While a
// group stays as it is a look at all of its volumes costs a label and a header on each of its disks.
type Watch struct {
	seen map[*Device][]mark // of the metadata by which each was judged last
}

// mark is a metadata area that takes part in the changes of a group, and where the text in force lay in it. The disks
// of a volume may have no such area.
type mark struct {
	path string
	pv   ondisk.ID
	area ondisk.Area
	text ondisk.Location
}

// marksOf returns one for each disk of the group that has one. Any disk may miss a change, because the writer does not see it.
func marksOf(g *groups.Group) (marks []mark) {
	for _, p := range g.PVs {
		if i := slices.IndexFunc(p.Copies, func(c *commit.Copy) bool { return c.Writes() && c.Text != nil }); i >= 0 {
			marks = append(marks, mark{p.Path, p.Label.ID, p.Copies[i].Area, p.Copies[i].Header.Committed})
		}
	}
	return marks
}

// stands tells whether the area is as it was, and can be read.
func (m mark) stands() bool {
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

// Has is how large the volume is on its disks, as far as that is known here: more than Info says when it has grown.
func (d *Device) Has() int64 { return d.has.Load() }

// Look has every open volume know its size (Has), and whether it is still there (Taken).
func (w *Watch) Look(ctx context.Context, open []*Device) {
	now := map[*Device][]mark{}
	stands := map[mark]bool{}
	var changed []*Device
	for _, d := range open {
		marks := w.seen[d]
		moved := slices.ContainsFunc(marks, func(m mark) bool {
			if _, read := stands[m]; !read {
				stands[m] = m.stands()
			}
			return !stands[m]
		})
		switch {
		case len(marks) > 0 && !moved:
			now[d] = marks
		case (d.Taken() == nil || d.suspended()) && d.reach() == nil: // without its disks it writes nothing
			changed = append(changed, d)
		}
	}
	w.seen = now
	if len(changed) > 0 && ctx.Err() == nil {
		w.judge(changed)
	}
	for _, d := range open {
		d.valid.Store(d.suspended() && len(w.seen[d]) > 0 && !d.active.Load())
	}
}

// judge reads the metadata; of whom they tell nothing is looked at again. It takes no lock: a change of a group
// replaces its metadata at once.
func (w *Watch) judge(all []*Device) {
	inv := rescan(all)
	defer inv.Close()
	for _, d := range all {
		if g := d.keeps(inv); g != nil {
			d.liesIn(g)
			w.seen[d] = marksOf(g)
		}
	}
}
