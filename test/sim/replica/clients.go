package replica

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	dev "github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// op is one operation of a client.
type op struct {
	id     uint64
	kind   core.Kind
	fua    bool
	part   bool    // it writes one sector of its block, so the store has to read the rest
	others []*node // for a read: the other in-sync replicas when the primary accepted it
	off    int64   // in blocks
	n      int64
	val    uint64
	data   []byte
	lease  uint64
	client int
	call   time.Duration
	era    int
	done   bool
	void   bool        // it arrived while too few replicas were in sync, so it must have no effect
	then   func(error) // callback of a Verify or Snap, for which no client waits
	next   func()      // called after a good status
	cut    *core.Cut   // result of a Snap
}

// history records what the clients observed, modeling each block as a register. A power loss on
// every in-sync replica ends an era. Unflushed blocks may then revert to older contents, and the
// next era starts from whatever remains.
type history struct {
	c       *cluster
	era     int
	ops     []porcupine.Operation
	next    uint64
	blocks  []int64
	writes  []*op                 // writes of this era that may have been applied
	ends    map[*op]time.Duration // completion times of acknowledged writes
	flushed time.Duration         // when the latest acknowledged flush began
	busy    map[int]int           // outstanding operations, by client
	lastAck time.Duration         // when the latest write was acknowledged
	pause   time.Duration         // the longest time between two acknowledged writes
	acked   int
	reads   int
	lost    int
}

const never = time.Duration(1 << 60)

type reg struct {
	era   int
	block int64
	write bool
	val   uint64
}

var model = porcupine.Model{
	Partition: func(h []porcupine.Operation) [][]porcupine.Operation {
		m := map[[2]int64]int{}
		var out [][]porcupine.Operation
		for _, o := range h {
			r := o.Input.(reg)
			k := [2]int64{int64(r.era), r.block}
			i, ok := m[k]
			if !ok {
				i = len(out)
				m[k] = i
				out = append(out, nil)
			}
			out[i] = append(out[i], o)
		}
		return out
	},
	Init: func() any { return uint64(0) },
	Step: func(s, in, out any) (bool, any) {
		r := in.(reg)
		if r.write {
			return true, r.val
		}
		return out.(uint64) == s.(uint64), s
	},
	DescribeOperation: func(in, out any) string {
		r := in.(reg)
		if r.write {
			return fmt.Sprintf("write %d", r.val)
		}
		return fmt.Sprintf("read %v", out)
	},
}

// client keeps issuing operations, a few at a time, until c.stop.
func (c *cluster) client(i int) {
	c.after(c.between(time.Millisecond, c.o.Think), func() {
		if c.now < c.stop {
			c.issue(i, nil, opConstraints{})
			c.client(i)
		}
	})
}

// opConstraints constrains an operation. Zero fields are chosen at random.
type opConstraints struct {
	kind     core.Kind
	off, end int64 // byte range that must contain it
	fua      bool
	part     bool
	next     func()
}

// issue sends an operation to p or, if p is nil, to any replica that considers itself the primary.
func (c *cluster) issue(i int, p *proc, w opConstraints) {
	h := &c.hist
	var serving []*proc
	for _, n := range c.nodes {
		if n.proc != nil && !n.proc.avoided && n.proc.m.Role() == core.Serving {
			serving = append(serving, n.proc)
		}
	}
	if len(serving) == 0 || h.busy[i] >= 3 {
		return
	}
	if p == nil {
		p = serving[c.r.IntN(len(serving))]
	}
	h.next++
	o := &op{id: h.next, client: i, call: c.now, era: h.era, lease: p.m.State().Lease, next: w.next}
	k := c.r.IntN(len(h.blocks))
	if c.chance(0.5) {
		k = c.r.IntN(3)
	}
	if w.end > 0 {
		from, _ := slices.BinarySearch(h.blocks, w.off/block)
		to, _ := slices.BinarySearch(h.blocks, w.end/block)
		if from == to {
			return
		}
		k = from + c.r.IntN(to-from)
	}
	o.off, o.n = h.blocks[k], 1
	if k+1 < len(h.blocks) && h.blocks[k+1] == o.off+1 && c.chance(0.3) {
		o.n = 2
	}
	if end := (o.off + o.n) * block; end > c.size() && end > p.n.part.durable.Config.Size {
		return // the device has not grown that far yet
	}
	x := c.r.IntN(20)
	switch w.kind {
	case core.Write:
		x = 1
	case core.Read:
		x = 10
	case core.Flush:
		x = 19
	}
	switch {
	case x < 9:
		o.kind, o.val, o.fua = core.Write, o.id, x == 0 || w.fua
		if o.part = (w.part || c.chance(0.1)) && !c.costsReplicaLate(o.off); o.part {
			o.n = 1
		}
		for range o.n {
			o.data = append(o.data, encode(o.val)...)
		}
	case x == 9:
		o.kind, o.val = []core.Kind{core.Zero, core.Unmap}[c.r.IntN(2)], 0
	case x < 18:
		o.kind, o.data = core.Read, make([]byte, 8*o.n)
	default:
		o.kind = core.Flush
	}
	c.submit(o, p)
}

// submit delivers an operation to a process.
func (c *cluster) submit(o *op, p *proc) {
	h, i := &c.hist, o.client
	c.after(c.between(10*time.Microsecond, 300*time.Microsecond), func() {
		if p.dead {
			if o.then != nil {
				o.then(core.ErrNotServing)
			}
			return
		}
		if o.writes() {
			h.writes = append(h.writes, o)
		}
		h.busy[i]++
		p.ops[o.id] = o
		// Time out, because a client that waits for a held write would never reach the next
		// primary.
		if o.then == nil {
			c.after(time.Second, func() { h.unknown(o) })
		}
		p.handle("client", func() {
			if !p.m.Valid(o.lease, p.now()) {
				delete(p.ops, o.id) // its session was reset
				h.unknown(o)
				return
			}
			var fl uint8
			if o.fua {
				fl = uint8(dev.FUA)
			}
			n := min(o.n*block, c.log.rec.Size-o.off*block)
			if o.part {
				n = sector
			}
			if o.kind == core.Read {
				o.others = c.inSyncWith(p)
			}
			off := o.off * block
			if o.kind == core.Snap {
				off = int64(o.id)
			}
			o.void = c.o.MinInSync > 0 && p.m.State().BelowMinimum
			late := c.o.Committers > 0 && o.id%4 == 1
			p.m.Submit(core.Op{ID: o.id, Kind: o.kind, Off: off, Len: n, Flags: fl, Data: o.data, Batched: o.id%4 > 0}, p.now())
			switch { // the runner may also submit several operations before it pushes them
			case late:
				c.after(c.between(0, 300*time.Microsecond), func() { p.handle("client", p.m.Push) })
			case o.id%4 > 0:
				p.m.Push()
			}
		})
		c.countFlush(o)
	})
}

// status handles an Answer as the target would when it sends the command's status.
func (p *proc) status(a core.Answer) {
	o, c := p.ops[a.ID], p.n.c
	if o == nil {
		c.check("each operation is answered once", false, "%s answers operation %d, which is not outstanding", p.inc, a.ID)
		return
	}
	delete(p.ops, a.ID)
	if o.then != nil && !o.done {
		o.done, o.cut = true, a.Cut
		c.hist.busy[o.client]--
		o.then(a.Err)
		return
	}
	if o.kind == core.Read && a.Err != nil && !errors.Is(a.Err, core.ErrNotServing) {
		c.readFailed(p, o, a.Err)
	}
	if a.Err != nil || !p.m.Valid(o.lease, p.now()) {
		c.hist.unknown(o)
		return
	}
	if o.next != nil && !o.done {
		c.after(0, o.next)
	}
	c.hist.ok(o, p)
}

// unknown records that the client received no status. A write may have been applied, or may still
// be.
func (h *history) unknown(o *op) {
	if o.done {
		return
	}
	o.done = true
	h.busy[o.client]--
	if o.then != nil {
		o.then(core.ErrNotServing)
		return
	}
	h.lost++
	if o.writes() && !o.void {
		h.add(o, never, nil)
	}
}

func (h *history) add(o *op, end time.Duration, read func(i int64) uint64) {
	for i := range o.n {
		r := reg{era: o.era, block: o.off + i, write: read == nil, val: o.val}
		var out any
		if read != nil {
			out = read(i)
		}
		h.ops = append(h.ops, porcupine.Operation{ClientId: len(h.ops), Input: r, Call: int64(o.call), Output: out,
			Return: int64(end)})
	}
}

// ok records that the client received a good status, and checks the invariants.
func (h *history) ok(o *op, p *proc) {
	c := h.c
	if o.done {
		return // the client has given up
	}
	o.done = true
	h.busy[o.client]--
	if o.era != h.era {
		return // the client's session belongs to an earlier era
	}
	var serving []string
	for _, n := range c.nodes {
		if n.proc != nil && !n.proc.stopped && n.proc.m.Role() == core.Serving &&
			n.proc.now() < n.proc.m.State().LeaseEnd {
			serving = append(serving, n.name)
		}
	}
	c.check("I4 one lease at a time", c.o.Pauses || len(serving) < 2, "%v are serving", serving)
	switch o.kind {
	case core.Read:
		for i := range o.n {
			if v := decode(o.data, i); c.isCorrupt(v) {
				c.check("corrupt data is never returned", !c.o.Sums, "%s answers a read of block %d with corrupt data",
					p.inc, o.off+i)
				return // undetectable without checksums
			}
		}
		h.reads++
		h.add(o, c.now, func(i int64) uint64 { return decode(o.data, i) })
	case core.Flush:
		h.flushed = max(h.flushed, o.call)
		c.checkDurable(p, o, h.blocks)
	default:
		h.acked++
		h.pause, h.lastAck = max(h.pause, c.now-h.lastAck), c.now
		c.checkMinimum(p, o)
		h.add(o, c.now, nil)
		h.ends[o] = c.now
		if c.log.rec.Primary != p.n.name || c.log.rec.Incarnation != p.inc {
			return
		}
		for _, name := range c.log.rec.ISR {
			n := c.find(name)
			for i := range o.n {
				c.check("I1 an acknowledged write is on every in-sync replica", n.lostPower > o.call ||
					n.forgot[o.off+i] > o.call || n.disk.damaged(o.off+i) || n.disk.now[o.off+i] == o.val,
					"write %d of block %d is acknowledged by %s, %s holds %d",
					o.val, o.off+i, p.inc, name, n.disk.now[o.off+i])
			}
		}
		if o.fua {
			c.checkDurable(p, o, []int64{o.off})
		}
	}
}

// begins checks a replica that starts serving. Each block must hold the latest acknowledged write,
// or a write that may have come after it.
func (h *history) begins(p *proc) {
	latest, last := map[int64]time.Duration{}, map[int64]uint64{}
	for w, end := range h.ends {
		for b := w.off; b < w.off+w.n; b++ {
			if end < never && w.call >= latest[b] {
				latest[b], last[b] = w.call, w.val
			}
		}
	}
	fit := map[int64]bool{}
	for _, w := range h.writes {
		for b := w.off; b < w.off+w.n; b++ {
			if w.val == h.c.logical(b) {
				end, ok := h.ends[w]
				fit[b] = fit[b] || !ok || end >= latest[b]
			}
		}
	}
	for _, b := range h.blocks {
		v := h.c.logical(b)
		h.c.check("the primary has every acknowledged write", fit[b] || latest[b] == 0 && v == 0 ||
			h.c.isCorrupt(v) && !h.c.o.Sums,
			"%s begins to serve, block %d holds %d; write %d was acknowledged", p.inc, b, v, last[b])
	}
}

// powerLost starts a new era after every in-sync replica has lost power. p has the best replica,
// and all flushed writes must be present.
func (h *history) powerLost(p *proc) {
	c := h.c
	c.logf("a new era begins with the replica on %s", p.n.name)
	for _, b := range h.blocks {
		v := c.logical(b)
		if c.isCorrupt(v) {
			c.acceptCorrupt(b, v)
		}
		found := c.taken[v]
		var newer *op // the latest acknowledged write that a flush covers
		for _, w := range h.writes {
			if end, ok := h.ends[w]; ok && (end < h.flushed || w.fua) && w.has(b) && (newer == nil || w.call > newer.call) {
				newer = w
			}
		}
		for _, w := range h.writes {
			if w.has(b) && w.val == v {
				end, ok := h.ends[w]
				found = found || !ok || newer == nil || end >= newer.call
			}
		}
		c.check("flushed writes survive a power loss", found ||
			newer == nil, "block %d holds %d; write %d was flushed", b, v, valOf(newer))
	}
	h.era++
	// After a failed flush the process continues, so the writes that it has started may still be
	// applied.
	h.writes, h.flushed = slices.DeleteFunc(h.writes, func(w *op) bool { return p.ops[w.id] == nil }), 0
	for i, w := range h.writes {
		late := *w
		late.era, late.call, late.done = h.era, c.now, true
		h.add(&late, never, nil)
		h.writes[i] = &late
	}
	clear(h.ends)
	for _, b := range h.blocks {
		w := &op{kind: core.Write, off: b, n: 1, val: c.logical(b), call: c.now, era: h.era, done: true}
		h.add(w, c.now, nil)
		h.writes = append(h.writes, w)
		h.ends[w] = c.now
	}
}

func (o *op) writes() bool {
	return o.kind == core.Write || o.kind == core.Zero || o.kind == core.Unmap
}

func (o *op) has(b int64) bool { return b >= o.off && b < o.off+o.n }

func valOf(o *op) uint64 {
	if o == nil {
		return 0
	}
	return o.val
}

// relevant returns the history without the unanswered writes that no read observed. Those could
// just as well have happened after everything else, and each one would double the checker's work.
func (h *history) relevant() []porcupine.Operation {
	read := map[uint64]bool{}
	for _, o := range h.ops {
		if v, ok := o.Output.(uint64); ok {
			read[v] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(h.ops), func(o porcupine.Operation) bool {
		r := o.Input.(reg)
		return r.write && o.Return == int64(never) && !read[r.val]
	})
}

// explain logs the history of each block that is not linearizable.
func (c *cluster) explain() {
	for _, part := range model.Partition(c.hist.relevant()) {
		if porcupine.CheckOperations(model, part) {
			continue
		}
		r := part[0].Input.(reg)
		c.logf("block %d, era %d:", r.block, r.era)
		slices.SortStableFunc(part, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
		for _, o := range part {
			end := "?"
			if o.Return < int64(never) {
				end = fmt.Sprintf("%.6f", time.Duration(o.Return).Seconds())
			}
			c.logf("  %.6f to %s: %s", time.Duration(o.Call).Seconds(), end, model.DescribeOperation(o.Input, o.Output))
		}
	}
}
