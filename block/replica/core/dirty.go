package core

import (
	"math/bits"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// dirtyMap is the bitmap of the chunks that a replica outside the in-sync set is missing. Every
// in-sync replica keeps one, so that any future primary can resync the absent replica. A bit is
// cleared only after its chunk has been copied and acknowledged (SAFETY §1.7).
type dirtyMap struct {
	since uint64
	bits  []uint64
	n     int // bits set
	// parked lists the comparisons that are in progress without a range lock (parked.go).
	parked []*task
}

// grow makes sure that the word with index w exists.
func (d *dirtyMap) grow(w int64) {
	if missing := w + 1 - int64(len(d.bits)); missing > 0 {
		d.bits = append(d.bits, make([]uint64, missing)...)
	}
}

// setWord sets the given bits of the word with index w.
func (d *dirtyMap) setWord(w int64, mask uint64) {
	if mask == 0 {
		return
	}
	d.grow(w)
	d.n += bits.OnesCount64(mask &^ d.bits[w])
	d.bits[w] |= mask
}

func (d *dirtyMap) mark(off, end int64) {
	if end <= off {
		return
	}
	last := (end - 1) / ChunkSize
	d.grow(last / 64)
	for i := off / ChunkSize; i <= last; {
		n := min(64-i%64, last-i+1)
		d.setWord(i/64, ^uint64(0)>>(64-n)<<(i%64))
		i += n
	}
	for _, t := range d.parked {
		t.stale = t.stale || t.off < end && off < t.end
	}
}

func (d *dirtyMap) markAll(rs []Range) {
	for _, r := range rs {
		d.mark(r.Off, r.Off+r.Len)
	}
}

// clear clears the chunks that lie entirely within the range. This includes a short last chunk if
// the range extends to the end of the volume.
func (d *dirtyMap) clear(off, end, size int64) {
	for i := (off + ChunkSize - 1) / ChunkSize; (i+1)*ChunkSize <= end || end >= size && i*ChunkSize < end; i++ {
		if w := i / 64; w < int64(len(d.bits)) && d.bits[w]&(1<<(i%64)) != 0 {
			d.bits[w] &^= 1 << (i % 64)
			d.n--
		}
	}
}

// next returns the first run of set bits at or after chunk from, limited to n chunks.
func (d *dirtyMap) next(from int64, n int64) (first, count int64) {
	for w := from / 64; w < int64(len(d.bits)); w++ {
		v := d.bits[w]
		if w == from/64 {
			v &= ^uint64(0) << (from % 64)
		}
		if v == 0 {
			continue
		}
		first = w*64 + int64(bits.TrailingZeros64(v))
		for count < n && d.has(first+count) {
			i := first + count
			count += int64(bits.TrailingZeros64(^(d.bits[i/64] >> (i % 64))))
		}
		return first, min(count, n)
	}
	return 0, 0
}

func (d *dirtyMap) has(i int64) bool {
	return i/64 < int64(len(d.bits)) && d.bits[i/64]&(1<<(i%64)) != 0
}

// ranges returns all dirty ranges.
func (d *dirtyMap) ranges() []Range {
	var out []Range
	for at := int64(0); ; {
		first, n := d.next(at, 1<<40)
		if n == 0 {
			return out
		}
		out = append(out, Range{first * ChunkSize, n * ChunkSize})
		at = first + n
	}
}

// extend appends r to rs, or extends the last range if r starts at most gap bytes after it.
func extend(rs []Range, r Range, gap int64) []Range {
	if k := len(rs) - 1; k >= 0 {
		if between := r.Off - (rs[k].Off + rs[k].Len); between >= 0 && between <= gap {
			rs[k].Len = r.Off + r.Len - rs[k].Off
			return rs
		}
	}
	return append(rs, r)
}

// within returns the dirty ranges that lie in the given extents of size bytes, which must be sorted.
func (d *dirtyMap) within(ids []uint32, size int64) []Range {
	words := size / ChunkSize / 64
	var out []Range
	for _, id := range ids {
		for w := int64(id) * words; w < min(int64(id+1)*words, int64(len(d.bits))); w++ {
			for v := d.bits[w]; v != 0; {
				from := bits.TrailingZeros64(v)
				n := bits.TrailingZeros64(^(v >> from))
				out = extend(out, Range{(w*64 + int64(from)) * ChunkSize, int64(n) * ChunkSize}, 0)
				v &= ^uint64(0) << (from + n)
			}
		}
	}
	return out
}

// without returns the parts of the sorted ranges rs that are not dirty.
func (d *dirtyMap) without(rs []Range) []Range {
	var out []Range
	for _, r := range rs {
		for off := r.Off; off < r.Off+r.Len; off = (off/ChunkSize + 1) * ChunkSize {
			if d.has(off / ChunkSize) {
				continue
			}
			end := min((off/ChunkSize+1)*ChunkSize, r.Off+r.Len)
			out = extend(out, Range{off, end - off}, 0)
		}
	}
	return out
}

func sortMarks(ms []Mark) {
	slices.SortFunc(ms, func(a, b Mark) int { return strings.Compare(a.Peer, b.Peer) })
}

// updateDirtyMaps adapts the dirty maps to a configuration that is being installed, and adds to p
// the changes that must become durable with it (SAFETY §1.5). A replica that leaves the in-sync set
// is marked as missing everything that is not known to be on all replicas: the uncommitted writes
// and the ranges in doubt. Otherwise a write that was held during the change would be in no map.
//
// If fresh is set, a replica outside the in-sync set starts with empty maps and records the writes
// that it sees. The primary sends it the rest before it joins the set (resync.go).
func (m *Member) updateDirtyMaps(c *Config, fresh bool, p *Persist) {
	fresh = fresh && !c.InSync(m.opts.Node)
	for peer := range m.resync.dirtyMaps {
		if c.Other(peer) == nil || fresh {
			delete(m.resync.dirtyMaps, peer)
			p.Forget = append(p.Forget, peer)
		}
	}
	slices.Sort(p.Forget)
	var open []Range
	for _, o := range c.Others {
		d := m.resync.dirtyMaps[o.Node]
		if o.Node == m.opts.Node || d != nil && d.since == o.Since {
			continue
		}
		// A new replica is empty, regardless of what is known about the node's previous replica.
		known := (o.State != NewCopy || mutation.Off(mutation.ReplicaFillsNew)) &&
			(d != nil || m.installedConfig.InSync(o.Node) || m.installedConfig.UUID == "" && !m.health.blank)
		if d == nil {
			d = &dirtyMap{}
			m.resync.dirtyMaps[o.Node] = d
		}
		d.since = o.Since
		mk := Mark{Peer: o.Node, Since: o.Since}
		switch {
		case fresh:
		case known:
			if open == nil {
				open = m.uncommittedRanges()
			}
			if !mutation.Off(mutation.ReplicaSeedsMaps) {
				mk.Ranges = open
			}
		default: // the replica is empty or its contents are unknown
			mk.Ranges = []Range{{0, c.Size}}
		}
		d.markAll(mk.Ranges)
		p.Mark = append(p.Mark, mk)
	}
	sortMarks(p.Mark)
}
