package meta

import (
	"cmp"
	"fmt"
	"slices"
)

// The allocation policies.
const (
	Normal     = "normal"
	Contiguous = "contiguous" // one run of extents for each stripe
	Cling      = "cling"      // on the physical volumes that the volume already uses
	Anywhere   = "anywhere"   // stripes may share a physical volume
	Inherit    = "inherit"    // use the group's policy
)

// Policies lists all allocation policies.
var Policies = []string{Contiguous, Cling, Normal, Anywhere, Inherit}

// Run is a contiguous range of extents on a physical volume.
type Run struct {
	PV             *PV
	Start, Extents uint64
}

// Request describes an allocation.
type Request struct {
	Extents    uint64
	Stripes    int    // 0 means 1
	StripeSize uint64 // sectors; used only with several stripes
	Policy     string // empty means Inherit
	// On restricts the allocation to these extents. If it is empty, all physical volumes are used.
	On []Run
	// Most accepts a partial allocation if not all requested extents are available.
	Most bool
}

// Free returns the unallocated extents, sorted by physical volume and start.
func (g *Group) Free() ([]Run, error) {
	uses, err := g.Uses()
	if err != nil {
		return nil, err
	}
	var out []Run
	for _, p := range g.PVs {
		at := uint64(0)
		for len(uses) > 0 && uses[0].PV == p {
			if uses[0].Start > at {
				out = append(out, Run{p, at, uses[0].Start - at})
			}
			at = max(at, uses[0].Start+uses[0].Extents)
			uses = uses[1:]
		}
		if at < p.Extents {
			out = append(out, Run{p, at, p.Extents - at})
		}
	}
	return out, nil
}

// pool holds the free extents that a request may use.
type pool []Run

func (g *Group) pool(r *Request) (pool, error) {
	free, err := g.Free()
	if err != nil {
		return nil, err
	}
	var out pool
	for _, f := range free {
		if !f.PV.Is(Allocatable) || f.PV.Is(Missing) {
			continue
		}
		if len(r.On) == 0 {
			out = append(out, f)
			continue
		}
		var some pool
		for _, on := range r.On {
			from, to := max(f.Start, on.Start), min(f.Start+f.Extents, on.Start+on.Extents)
			if on.PV == f.PV && from < to {
				some = append(some, Run{f.PV, from, to - from})
			}
		}
		out = append(out, some.mergeOverlaps()...)
	}
	// The physical volumes are tried in the order of the request.
	rank := func(f Run) int { return slices.IndexFunc(r.On, func(on Run) bool { return on.PV == f.PV }) }
	slices.SortStableFunc(out, func(a, b Run) int { return cmp.Compare(rank(a), rank(b)) })
	return out, nil
}

// Allocatable returns the number of extents within runs that are available for allocation.
func (g *Group) Allocatable(runs []Run) (n uint64, err error) {
	free, err := g.pool(&Request{On: runs})
	for _, f := range free {
		n += f.Extents
	}
	return n, err
}

// mergeOverlaps merges overlapping runs. All runs must be on the same physical volume.
func (p pool) mergeOverlaps() (out pool) {
	slices.SortFunc(p, func(a, b Run) int { return cmp.Compare(a.Start, b.Start) })
	for _, r := range p {
		if n := len(out) - 1; n >= 0 && r.Start < out[n].Start+out[n].Extents {
			out[n].Extents = max(out[n].Extents, r.Start+r.Extents-out[n].Start)
			continue
		}
		out = append(out, r)
	}
	return out
}

// take removes n extents from the beginning of a run.
func (p *pool) take(i int, n uint64) Stripe {
	r := &(*p)[i]
	s := Stripe{On: r.PV.Key, Extent: r.Start}
	r.Start += n
	r.Extents -= n
	if r.Extents == 0 {
		*p = slices.Delete(*p, i, i+1)
	}
	return s
}

// Allocate finds extents to append to a volume. It does not modify the group. It returns the
// volume's complete new list of segments, including the existing ones.
func (g *Group) Allocate(v *LV, r Request) ([]Segment, error) {
	n := uint64(max(r.Stripes, 1))
	if r.Extents == 0 || r.Extents%n != 0 {
		return nil, fmt.Errorf("cannot allocate %d extents on %d stripes: "+
			"the number of extents must be a positive multiple of the number of stripes", r.Extents, n)
	}
	free, err := g.pool(&r)
	if err != nil {
		return nil, err
	}
	have := uint64(0)
	for _, f := range free {
		have += f.Extents
	}
	policy := g.policy(v, r)
	a := allocation{free: free, policy: policy, each: r.Extents / n, n: int(n), size: r.StripeSize,
		out: slices.Clone(v.Segments)}
	if a.n == 1 {
		a.size = 0
	}
	if len(v.Segments) > 0 {
		for _, on := range v.Segments[len(v.Segments)-1].Stripes {
			a.has = append(a.has, on.On)
		}
	}
	a.extendInPlace()
	for a.each > 0 {
		if a.addSegment() {
			continue
		}
		if !r.Most || a.each == r.Extents/n {
			return nil, noSpace(have, r, policy)
		}
		if policy != Anywhere || !a.split() {
			break
		}
	}
	return a.out, g.checkStripes(v.Name, a.out)
}

// policy returns the allocation policy in effect. An lvm2 policy that depends on tags is treated as
// Cling, which is stricter.
func (g *Group) policy(v *LV, r Request) string {
	for _, p := range []string{r.Policy, v.Policy, g.Policy} {
		switch p {
		case "", Inherit:
		case Normal, Contiguous, Anywhere:
			return p
		default:
			return Cling
		}
	}
	return Normal
}

func noSpace(have uint64, r Request, policy string) error {
	switch {
	case have < r.Extents:
		return fmt.Errorf("%w: %d free, %d required", ErrNoSpace, have, r.Extents)
	case r.Stripes > 1:
		return fmt.Errorf("%w: %d are free, but they are not spread evenly over %d physical volumes, "+
			"as %d stripes require (allocation policy %s)", ErrNoSpace, have, r.Stripes, r.Stripes, policy)
	}
	return fmt.Errorf("%w: %d are free, but they do not satisfy the allocation policy %s", ErrNoSpace, have, policy)
}

// allocation is an allocation in progress. Each of the n stripes still needs the number of extents
// in the field each.
type allocation struct {
	free   pool
	policy string
	each   uint64
	n      int
	size   uint64
	has    []string // keys of the physical volumes of the last segment
	out    []Segment
}

// extendInPlace extends the last segment in place, as far as the extents that follow it are free.
func (a *allocation) extendInPlace() {
	if len(a.out) == 0 {
		return
	}
	last := &a.out[len(a.out)-1]
	if last.Type != Striped || len(last.Stripes) != a.n || a.n > 1 && last.StripeSize != a.size {
		return
	}
	each, take := last.extentsPerArea(), a.each
	at := make([]int, a.n)
	for i, s := range last.Stripes {
		at[i] = slices.IndexFunc(a.free, func(r Run) bool { return r.PV.Key == s.On && r.Start == s.Extent+each })
		if at[i] < 0 {
			return
		}
		take = min(take, a.free[at[i]].Extents)
	}
	if a.policy == Contiguous && take < a.each {
		return
	}
	for i := range last.Stripes {
		k := slices.IndexFunc(a.free, func(r Run) bool {
			return r.PV.Key == last.Stripes[i].On &&
				r.Start == last.Stripes[i].Extent+each
		})
		if k < 0 {
			return // two adjacent stripes on one physical volume
		}
		a.free.take(k, take)
	}
	last.Extents += take * uint64(a.n)
	a.each -= take
}

// split halves the largest free run so that it can hold two stripes. It reports whether a run could
// be split.
func (a *allocation) split() bool {
	if len(a.free) == 0 {
		return false
	}
	largest := slices.MaxFunc(a.free, func(x, y Run) int { return cmp.Compare(x.Extents, y.Extents) })
	half := largest.Extents / 2
	if half == 0 {
		return false
	}
	i := slices.Index(a.free, largest)
	a.free[i].Extents -= half
	a.free = slices.Insert(a.free, i+1, Run{PV: largest.PV, Start: largest.Start + largest.Extents - half, Extents: half})
	return true
}

// addSegment adds one segment. It reports whether that was possible.
func (a *allocation) addSegment() bool {
	var pick []int
	order := make([]int, len(a.free))
	for i := range order {
		order[i] = i
	}
	// Prefer the runs that can hold all remaining extents, in their existing order, and then the
	// largest runs.
	slices.SortStableFunc(order, func(x, y int) int {
		return cmp.Compare(min(a.free[y].Extents, a.each), min(a.free[x].Extents, a.each))
	})
	for _, i := range order {
		r := &a.free[i]
		same := func(k int) bool { return a.free[k].PV == r.PV }
		switch {
		case len(pick) == a.n:
		case a.policy == Contiguous && (r.Extents < a.each || len(a.has) > 0):
		case a.policy == Cling && len(a.has) > 0 && !slices.Contains(a.has, r.PV.Key):
		case a.policy != Anywhere && slices.ContainsFunc(pick, same):
		default:
			pick = append(pick, i)
		}
	}
	if len(pick) < a.n {
		return false
	}
	take := a.each
	for _, i := range pick {
		take = min(take, a.free[i].Extents)
	}
	s := Segment{Type: Striped, Extents: take * uint64(a.n), StripeSize: a.size}
	if len(a.out) > 0 {
		last := a.out[len(a.out)-1]
		s.Start = last.Start + last.Extents
	}
	var keys []Run
	for _, i := range pick {
		keys = append(keys, a.free[i])
	}
	for _, k := range keys {
		i := slices.IndexFunc(a.free, func(r Run) bool { return r.PV == k.PV && r.Start == k.Start })
		s.Stripes = append(s.Stripes, a.free.take(i, take))
	}
	a.out = append(a.out, s)
	a.each -= take
	return true
}
