package lvm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
)

// resizing is one invocation of lvextend, lvreduce or lvresize.
type resizing struct {
	*run
	direction int // +1 if the volume may only grow, -1 if it may only shrink
	by        amount
	request   meta.Request
}

// resize returns lvextend (+1), lvreduce (-1) or lvresize (0).
func resize(direction int) func(*run) error {
	return func(r *run) error {
		x, err := parseResizing(r, direction)
		if err != nil {
			return err
		}
		var g *groups.Group
		var v *meta.LV
		var old uint64
		err = r.editVolume(r.args[0], groups.What{Discard: true}, func(c *groups.Change, found *meta.LV) error {
			g, v, old = c.Group, found, found.Extents()
			return x.apply(c, v)
		})
		if err != nil {
			return err
		}
		unit := g.ExtentSize * meta.SectorSize
		r.notef("Size of logical volume %s/%s changed from %s (%d extents) to %s (%d extents).", g.Name, v.Name,
			humanSize(old*unit), old, humanSize(v.Extents()*unit), v.Extents())
		r.notef("Logical volume %s/%s successfully resized.", g.Name, v.Name)
		if v.Extents() > old && !r.host.Test {
			r.growClusterVolume(g, v)
		}
		return nil
	}
}

func parseResizing(r *run, direction int) (x *resizing, err error) {
	x = &resizing{run: r, direction: direction}
	switch {
	case len(r.args) == 0, direction < 0 && len(r.args) > 1:
		return nil, usagef("specify one logical volume as VG/LV")
	case r.has("resizefs"):
		return nil, errors.New("--resizefs is not supported: Blockhouse resizes only the logical volume; " +
			"resize the filesystem with its own tool, such as gfs2_grow")
	case len(r.args) > 1 && !r.any("size extents"):
		x.by = amount{sign: '+', number: 100, percent: "PVS"}
	default:
		if x.by, err = r.amount(); err != nil {
			return nil, err
		}
	}
	if x.by.sign == '+' && direction < 0 || x.by.sign == '-' && direction > 0 {
		return nil, usagef("%s does not accept a size that begins with %c", r.face.Name, x.by.sign)
	}
	x.request, err = r.request()
	return x, err
}

func (x *resizing) apply(c *groups.Change, v *meta.LV) (err error) {
	g := c.Group.Group
	if x.activeState(g, v) == 'a' {
		return fmt.Errorf("logical volume %s/%s is active on this host: use lvm2, which also resizes the device",
			c.Name, v.Name)
	}
	if !v.Plain() {
		return fmt.Errorf("logical volume %s has segment type %s: %w; use lvm2", v.Name, segType(v), meta.ErrForeign)
	}
	if x.request.On, err = parsePVRanges(c, x.args[1:]); err != nil {
		return err
	}
	old := v.Extents()
	to, err := x.extents(x.by, g, x.request.On, old)
	switch {
	case err != nil:
		return err
	case x.by.sign == '+':
		to += old
	case x.by.sign == '-' && to >= old:
		return fmt.Errorf("logical volume %s has %d extents and cannot be reduced by %d", v.Name, old, to)
	case x.by.sign == '-':
		to = old - to
	}
	switch {
	case to > old && x.direction < 0:
		return fmt.Errorf("new size given (%d extents) not less than existing size (%d extents)", to, old)
	case to < old && x.direction > 0:
		return fmt.Errorf("new size given (%d extents) not larger than existing size (%d extents)", to, old)
	case to > old:
		return x.extend(c, v, to-old)
	case to < old:
		return x.reduce(c, v, to)
	}
	return errSameSize(old)
}

// errSameSize returns an error with the wording that Ansible matches.
func errSameSize(extents uint64) error {
	return fmt.Errorf("new size (%d extents) matches existing size (%[1]d extents)", extents)
}

// stripeMultiple returns the granularity, in extents, in which a segment can grow or shrink.
func stripeMultiple(g *meta.Group, stripes int, stripeSize uint64) uint64 {
	return uint64(stripes) * max(1, stripeSize/g.ExtentSize)
}

func (x *resizing) extend(c *groups.Change, v *meta.LV, more uint64) (err error) {
	g, q, last := c.Group.Group, x.request, v.Segments[len(v.Segments)-1]
	if x.opt("type") == "linear" && len(last.Stripes) > 1 && q.Stripes == 0 {
		return fmt.Errorf("logical volume %s is striped: add --stripes 1 to extend it with a linear segment", v.Name)
	}
	if q.Stripes != 1 && slices.ContainsFunc(v.Segments, func(s meta.Segment) bool {
		return q.Stripes == 0 && len(s.Stripes) != len(last.Stripes) ||
			q.StripeSize == 0 && s.StripeSize != 0 && s.StripeSize != last.StripeSize
	}) {
		return fmt.Errorf("the segments of logical volume %s are striped differently: "+
			"specify the number of stripes (-i) and the stripe size (-I)", v.Name)
	}
	q.Stripes, q.StripeSize = cmp.Or(q.Stripes, len(last.Stripes)), cmp.Or(q.StripeSize, last.StripeSize)
	if err := x.completeRequest(g, &q); err != nil {
		return err
	}
	if q.Extents, err = x.roundToStripes(g, x.by, more, stripeMultiple(g, q.Stripes, q.StripeSize)); err != nil {
		return err
	}
	if q.Extents == 0 {
		return errSameSize(v.Extents())
	}
	// These percentages are upper limits.
	q.Most = x.by.percent == "FREE" || x.by.sign == 0 && x.by.percent != "" && x.by.percent != "LV"
	return g.Extend(v, q)
}

func (x *resizing) reduce(c *groups.Change, v *meta.LV, to uint64) error {
	g, old := c.Group.Group, v.Extents()
	if to == 0 {
		return fmt.Errorf("logical volume %s cannot be reduced to 0 extents", v.Name)
	}
	last := v.Segments[slices.IndexFunc(v.Segments, func(s meta.Segment) bool { return to <= s.Start+s.Extents })]
	kept, err := x.roundToStripes(g, amount{}, to-last.Start, stripeMultiple(g, len(last.Stripes), last.StripeSize))
	if to = last.Start + kept; err != nil || to >= old {
		return cmp.Or(err, errSameSize(old))
	}
	// The size of a GFS2 filesystem may be recorded in the part that is cut off, so read it first.
	data := c.Data(v)
	var kind string
	var needs uint64
	var probeErr error
	if x.opt("fs") != "ignore" {
		kind, needs, probeErr = disk.FilesystemSize(data, data.Size())
	}
	if err := cmp.Or(g.Reduce(v, to), x.checkUnused(c.Group, v, helpVolume(c.Name, v.Name))); err != nil {
		return err
	}
	switch {
	case probeErr != nil:
		return fmt.Errorf("check %s/%s for a filesystem: %w\nnext: add --fs ignore if its data is no longer needed",
			c.Name, v.Name, probeErr)
	case needs > uint64(data.Size()):
		first := "shrink the filesystem first"
		if kind == "gfs2" {
			first = "copy the files to a smaller filesystem, because GFS2 cannot shrink"
		}
		return fmt.Errorf("the %s filesystem on %s/%s has a size of %s and would be damaged by a reduction to %s\n"+
			"next: %s, or add --fs ignore if its data is no longer needed", kind, c.Name,
			v.Name, humanSize(needs), humanSize(uint64(data.Size())), first)
	}
	if !x.confirm("WARNING: Reducing a volume to %s destroys the data beyond that size. Reduce %s/%s",
		humanSize(uint64(data.Size())), c.Name, v.Name) {
		return fmt.Errorf("logical volume %s/%s NOT reduced", c.Name, v.Name)
	}
	return nil
}
