package meta

import (
	"cmp"
	"fmt"
	"slices"
)

// Moved describes a run of a volume's extents, with its old and new location.
type Moved struct {
	LV       *LV
	From, To Run
}

// Move relocates the first allocated run of extents within from. It returns nil if there is none.
// If of is not nil, only that volume is moved. most limits the length of the run, and r selects the
// destination. Move changes only the metadata, so the caller must copy the data before it writes
// the group.
func (g *Group) Move(of *LV, from []Run, most uint64, r Request) (*Moved, error) {
	u, err := g.first(of, from)
	if u == nil || err != nil {
		return nil, err
	}
	if err := g.mutable(u.LV); err != nil {
		return nil, err
	}
	k, i := u.LV.at(u.PV.Key, u.Start)
	s := &u.LV.Segments[k]
	skip := u.Start - s.Stripes[i].Extent // extents of this stripe before the run

	free, err := g.pool(&r)
	if err != nil {
		return nil, err
	}
	if len(s.Stripes) > 1 && g.ExtentSize%s.StripeSize != 0 { // splitting the segment would reorder its data
		return nil, fmt.Errorf("move logical volume %s: an extent size that is not a multiple of the stripe size is "+
			"%w; use lvm2", u.LV.Name, ErrForeign)
	}
	policy := g.policy(u.LV, r)
	free = slices.DeleteFunc(free, func(f Run) bool {
		if f.PV == u.PV {
			return len(r.On) == 0 || slices.ContainsFunc(from, func(x Run) bool { return x.overlaps(f) })
		}
		return policy != Anywhere && slices.ContainsFunc(s.Stripes, func(a Stripe) bool { return a.On == f.PV.Key })
	})
	if len(free) == 0 {
		return nil, fmt.Errorf("%w: logical volume %s has %d extents on %s, "+
			"and there is no suitable destination for them", ErrNoSpace, u.LV.Name, u.Extents, u.PV.Device)
	}

	to := slices.MaxFunc(free, func(a,
		b Run) int {
		return cmp.Compare(min(a.Extents, u.Extents), min(b.Extents, u.Extents))
	})
	if on, next := u.LV.before(k, i, skip); on != "" {
		// If there is enough free space, place the run directly after the preceding extents, so
		// that the two merge into one segment.
		if j := slices.IndexFunc(free, func(f Run) bool {
			return f.PV.Key == on && f.Start == next &&
				f.Extents >= min(to.Extents, u.Extents)
		}); j >= 0 {
			to = free[j]
		}
	}
	n := min(u.Extents, to.Extents, most)
	u.LV.replace(k, i, skip, n, Stripe{to.PV.Key, to.Start})
	return &Moved{u.LV, Run{u.PV, u.Start, n}, Run{to.PV, to.Start, n}}, nil
}

func (r Run) overlaps(o Run) bool {
	return r.PV == o.PV && r.Start < o.Start+o.Extents && o.Start < r.Start+r.Extents
}

// first returns the first allocated run within from. If of is not nil, only that volume is
// considered.
func (g *Group) first(of *LV, from []Run) (*Use, error) {
	uses, err := g.Uses()
	if err != nil {
		return nil, err
	}
	for _, u := range uses {
		for _, f := range from {
			if of != nil && u.LV != of || !f.overlaps(Run{u.PV, u.Start, u.Extents}) {
				continue
			}
			start, end := max(u.Start, f.Start), min(u.Start+u.Extents, f.Start+f.Extents)
			u.Start, u.Extents = start, end-start
			return &u, nil
		}
	}
	return nil, nil //nolint:nilnil // nothing is left to move
}

// Within counts the allocated extents within runs. If of is not nil, only that volume is counted.
func (g *Group) Within(of *LV, runs []Run) (n uint64, err error) {
	uses, err := g.Uses()
	for _, u := range uses {
		for _, f := range runs {
			if (of == nil || u.LV == of) && f.overlaps(Run{u.PV, u.Start, u.Extents}) {
				n += min(u.Start+u.Extents, f.Start+f.Extents) - max(u.Start, f.Start)
			}
		}
	}
	return n, err
}

// at returns the indexes of the segment and the stripe that contain an extent of a physical volume.
func (v *LV) at(key string, extent uint64) (segment, stripe int) {
	for k := range v.Segments {
		s := &v.Segments[k]
		for i, a := range s.Stripes {
			if a.On == key && a.Extent <= extent && extent < a.Extent+s.extentsPerArea() {
				return k, i
			}
		}
	}
	panic("meta: extent is not in any segment")
}

// before returns the physical location that would directly continue the data preceding extent skip
// of stripe i in segment k. on is empty if there is no such location.
func (v *LV) before(k, i int, skip uint64) (on string, next uint64) {
	s := &v.Segments[k]
	switch {
	case skip > 0:
		return s.Stripes[i].On, s.Stripes[i].Extent + skip
	case k > 0 && len(v.Segments[k-1].Stripes) == len(s.Stripes):
		p := &v.Segments[k-1]
		return p.Stripes[i].On, p.Stripes[i].Extent + p.extentsPerArea()
	}
	return "", 0
}

// replace relocates n extents of stripe i in segment k, starting after the stripe's first skip
// extents.
func (v *LV) replace(k, i int, skip, n uint64, to Stripe) {
	s := v.Segments[k]
	part := func(from, n uint64) Segment {
		p, width := s, uint64(len(s.Stripes))
		p.Start, p.Extents, p.Stripes = s.Start+from*width, n*width, slices.Clone(s.Stripes)
		for j := range p.Stripes {
			p.Stripes[j].Extent += from
		}
		return p
	}
	moved := part(skip, n)
	moved.Stripes[i] = to
	l := []Segment{part(0, skip), moved, part(skip+n, s.extentsPerArea()-skip-n)}
	l = slices.DeleteFunc(l, func(p Segment) bool { return p.Extents == 0 })
	v.Segments = slices.Replace(v.Segments, k, k+1, l...)
	v.join()
}

// join merges segments that are physically contiguous.
func (v *LV) join() {
	out := v.Segments[:1]
	for _, s := range v.Segments[1:] {
		last := &out[len(out)-1]
		if last.continues(&s) {
			last.Extents += s.Extents
			continue
		}
		out = append(out, s)
	}
	v.Segments = out
}

func (s *Segment) continues(next *Segment) bool {
	if s.Type != Striped || next.Type != Striped || len(s.Stripes) != len(next.Stripes) ||
		s.StripeSize != next.StripeSize ||
		!slices.Equal(s.Tags, next.Tags) || len(s.rest)+len(next.rest) > 0 {
		return false
	}
	for i, a := range s.Stripes {
		if next.Stripes[i] != (Stripe{a.On, a.Extent + s.extentsPerArea()}) {
			return false
		}
	}
	return true
}
