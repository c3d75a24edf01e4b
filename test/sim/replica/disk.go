package replica

import (
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// block is the simulated block size. A payload has only 8 bytes per 4 KiB block, which hold the
// number of the write. Core never inspects payloads.
const block = core.SumSize

// sector is the length of a partial write. Such a write replaces the value of its whole block.
const sector = 512

func encode(vals ...uint64) []byte {
	b := make([]byte, 0, 8*len(vals))
	for _, v := range vals {
		b = binary.LittleEndian.AppendUint64(b, v)
	}
	return b
}

func decode(b []byte, i int64) uint64 { return binary.LittleEndian.Uint64(b[8*i:]) }

// disk is a store with a volatile cache. A power loss leaves each block with any of the contents
// that it has had since the last flush.
type disk struct {
	now   map[int64]uint64
	was   map[int64]uint64 // original contents of the damaged blocks
	since map[int64][]past // what a block held since the last flush, oldest first
	size  int64
	sums  bool // has checksums, so damaged blocks cannot be read
	takes bool // see adopt
	full  bool // out of space, so writes to unallocated blocks fail
	dying *diskFault
	flaky int // number of further reads that fail with an arbitrary error
	late  *lateFlush
}

// past is an earlier value of a block.
type past struct {
	val    uint64
	rotten bool
	until  time.Duration // when it was overwritten
}

func newDisk(size int64, o *Options) *disk {
	return &disk{now: map[int64]uint64{}, was: map[int64]uint64{}, since: map[int64][]past{}, size: size, sums: o.Sums,
		takes: o.Sums && o.Adopt}
}

func (d *disk) damaged(b int64) bool {
	_, yes := d.was[b]
	return yes
}

func (d *disk) write(b int64, v uint64, at time.Duration) {
	bad := d.damaged(b)
	if d.now[b] == v && !bad {
		return
	}
	d.since[b] = append(d.since[b], past{d.now[b], bad, at})
	d.now[b] = v
	delete(d.was, b)
}

// holes returns the blocks of a range that hold zeroes. Damage is never a hole.
func (d *disk) holes(off, n int64) (out []core.Range) {
	var data []int64
	for b, v := range d.now {
		if (v != 0 || d.damaged(b)) && b*block >= off && b*block < off+n {
			data = append(data, b*block)
		}
	}
	slices.Sort(data)
	for _, end := range append(data, (off+n)/block*block) {
		if end > off {
			out = append(out, core.Range{Off: off, Len: end - off})
		}
		off = end + block
	}
	return out
}

// mark returns the set of writes that a flush starting now will make durable.
func (d *disk) mark() map[int64]int {
	m := make(map[int64]int, len(d.since))
	for b, s := range d.since {
		m[b] = len(s)
	}
	return m
}

func (d *disk) flushed(m map[int64]int) {
	for b, n := range m {
		if s := d.since[b]; n >= len(s) {
			delete(d.since, b)
		} else {
			d.since[b] = s[n:]
		}
	}
}

// loose reports whether a write to block b before the given time is not yet durable.
func (d *disk) loose(b int64, before time.Duration) bool {
	s := d.since[b]
	return len(s) > 0 && s[0].until < before
}

// powerLost resets each block to a value that it held at some time since the last flush.
func (d *disk) powerLost(r *rand.Rand) {
	d.adopt()
	for _, b := range slices.Sorted(maps.Keys(d.since)) {
		if s := d.since[b]; r.IntN(len(s)+1) < len(s) {
			d.now[b] = s[r.IntN(len(s))].val
		}
	}
	clear(d.since)
}

// adopt simulates how checksums are recovered after a crash. They cannot distinguish old contents
// from damage, so they are recomputed in every region that was being written, and damage there
// counts as data from then on.
func (d *disk) adopt() {
	if !d.takes || len(d.was) == 0 {
		return
	}
	doubt := map[int64]bool{}
	for b := range d.since {
		doubt[b*block/core.ExtentSize] = true
	}
	maps.DeleteFunc(d.was, func(b int64, _ uint64) bool { return doubt[b*block/core.ExtentSize] })
}

func (d *disk) clone() *disk {
	n := *d
	n.now, n.was, n.since, n.dying = maps.Clone(d.now), maps.Clone(d.was), map[int64][]past{}, nil
	for b, s := range d.since {
		n.since[b] = slices.Clone(s)
	}
	return &n
}

// metaFile is a replica's metadata, both as written and as it would survive a power loss.
type metaFile struct {
	durable core.Durable
	tail    []*core.Persist // written, not synced
}

func cloneDurable(d core.Durable) core.Durable {
	d.Config = d.Config.Clone()
	d.Active = slices.Clone(d.Active)
	d.Granted = slices.Clone(d.Granted)
	d.Ages = maps.Clone(d.Ages)
	d.Dirty = slices.Clone(d.Dirty)
	for i := range d.Dirty {
		d.Dirty[i].Map = slices.Clone(d.Dirty[i].Map)
	}
	return d
}

// read returns the metadata that a new process would find.
func (p *metaFile) read() core.Durable {
	d := cloneDurable(p.durable)
	for _, t := range p.tail {
		apply(&d, t)
	}
	return d
}

func (p *metaFile) write(t *core.Persist) {
	p.tail = append(p.tail, t)
	if t.Sync {
		p.durable = p.read()
		p.tail = nil
	}
}

// torn applies an arbitrary part of t, the update in progress when the process died. Map bits are
// changed in place, in any order. The state is written after them, atomically.
func (p *metaFile) torn(t *core.Persist, r *rand.Rand) {
	if r.IntN(2) == 0 {
		h := *t
		h.Sync = false
		p.tail = append(p.tail, &h)
		return
	}
	h := &core.Persist{}
	now := p.read()
	some := func(ms []core.Mark) (out []core.Mark) {
		for _, m := range ms {
			// A map that the state does not list yet has no location in the file.
			if i := slices.IndexFunc(now.Dirty, func(x core.Dirty) bool { return x.Peer == m.Peer }); i >= 0 &&
				r.IntN(2) == 0 {
				m.Since, m.Ranges = now.Dirty[i].Since, m.Ranges[:r.IntN(len(m.Ranges)+1)]
				out = append(out, m)
			}
		}
		return out
	}
	h.Mark = some(t.Mark)
	if t.Ages == nil { // ages are durable before any bit is cleared
		h.Clear = some(t.Clear)
	}
	p.tail = append(p.tail, h)
}

// powerLost keeps the synced updates and a random prefix of the rest.
func (p *metaFile) powerLost(r *rand.Rand) {
	n := r.IntN(len(p.tail) + 1)
	p.tail = p.tail[:n]
	p.durable = p.read()
	p.tail = nil
}

func apply(d *core.Durable, p *core.Persist) {
	d.Promised = max(d.Promised, p.Promised)
	if p.Lineage != "" {
		d.Lineage = p.Lineage
	}
	if p.Config != nil {
		d.Config = p.Config.Clone()
	}
	if p.Commit.Compare(d.Commit) > 0 {
		d.Commit = p.Commit
	}
	if p.Granted != nil {
		d.Granted, d.GrantedTTL = slices.Clone(p.Granted), p.GrantedTTL
	}
	d.Age = max(d.Age, p.Age)
	if p.Ages != nil {
		d.Ages = maps.Clone(p.Ages)
	}
	if p.Boot != "" {
		d.Boot, d.Clean = p.Boot, false
	}
	if len(p.Add) > 0 && p.ExtentShift != d.ExtentShift {
		d.Active, d.ExtentShift = nil, p.ExtentShift
	}
	for _, id := range p.Add {
		if !slices.Contains(d.Active, id) {
			d.Active = append(d.Active, id)
		}
	}
	d.Active = slices.DeleteFunc(d.Active, func(id uint32) bool { return slices.Contains(p.Drop, id) })
	d.Dirty = slices.DeleteFunc(d.Dirty, func(x core.Dirty) bool { return slices.Contains(p.Forget, x.Peer) })
	for _, m := range p.Mark {
		i := slices.IndexFunc(d.Dirty, func(x core.Dirty) bool { return x.Peer == m.Peer })
		if i < 0 {
			i = len(d.Dirty)
			d.Dirty = append(d.Dirty, core.Dirty{Peer: m.Peer})
		}
		d.Dirty[i].Since = m.Since
		set(&d.Dirty[i], m.Ranges, true)
	}
	for _, m := range p.Clear {
		if i := slices.IndexFunc(d.Dirty, func(x core.Dirty) bool { return x.Peer == m.Peer }); i >= 0 {
			set(&d.Dirty[i], m.Ranges, false)
		}
	}
}

func set(x *core.Dirty, rs []core.Range, on bool) {
	for _, r := range rs {
		for c := r.Off / core.ChunkSize; c*core.ChunkSize < r.Off+r.Len; c++ {
			for int64(len(x.Map)) <= c/64 {
				x.Map = append(x.Map, 0)
			}
			if on {
				x.Map[c/64] |= 1 << (c % 64)
			} else {
				x.Map[c/64] &^= 1 << (c % 64)
			}
		}
	}
}
