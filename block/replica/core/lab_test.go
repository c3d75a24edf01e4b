package core_test

import (
	"bytes"
	"errors"
	"hash/crc32"
	"io/fs"
	"maps"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// lab runs the replicas of a volume in one goroutine, with in-memory stores and real metadata
// files. Pending work is carried out immediately, unless the test delays or fails it.
type lab struct {
	t     *testing.T
	size  int64
	now   env.Boot
	rec   core.Config
	ages  map[string]uint64 // as stored in the record
	nodes []*node
	opts  core.Options // for every replica

	held map[[2]string][]core.Message // stalled streams and their queued messages

	// hold reports whether to stall the stream at this message, which stays queued. See flow.
	hold func(from, to string, m *core.Message) bool
	// late reports whether to delay a store Action or a Persist. See finish.
	late func(n *node, a *core.Action) bool
	// fails returns an error for an Action, which then has no effect.
	fails func(n *node, a *core.Action) error
	// apart is a replica that cannot reach the record.
	apart *node
	// lost reports whether to drop the response to a CAS.
	lost func(n *node, c *core.CAS) bool
	// saw is called before every Action.
	saw func(n *node, a *core.Action)
	// took returns Result.Took for an Action.
	took func(n *node, a *core.Action) time.Duration

	id    uint64
	ended map[uint64]error
}

type node struct {
	name, inc string
	starts    int
	forgot    bool // its metadata was lost, so the replica is not new
	boot      string
	m         *core.Member // nil: its process is dead
	data      []byte
	undo      []undo // old contents that a power loss restores
	path      string
	meta      *meta.File
	pending   []core.Action
	up        map[string]bool
}

type undo struct {
	off int64
	old []byte
}

var errStore = errors.New("input/output error")

// newLab starts a volume with all of names in sync. The first one serves.
func newLab(t *testing.T, size int64, o core.Options, names ...string) *lab {
	t.Helper()
	l := &lab{t: t, size: size, now: 1e9, opts: o, ended: map[uint64]error{}, held: map[[2]string][]core.Message{}}
	l.rec = core.Config{UUID: "v", Size: size, BlockSize: 4096, Epoch: 1, Primary: names[0], ISR: names, Lineage: "l"}
	dir := t.TempDir()
	for _, name := range names {
		n := &node{name: name, boot: "boot1", data: make([]byte, size), path: filepath.Join(dir, name), up: map[string]bool{}}
		l.nodes = append(l.nodes, n)
		l.start(n)
	}
	t.Cleanup(func() {
		for _, n := range l.nodes {
			if n.meta != nil {
				_ = n.meta.Close(false)
			}
		}
	})
	for i, n := range l.nodes {
		for _, o := range l.nodes[:i] {
			l.link(n, o)
		}
	}
	l.deliverRecord()
	l.pass(time.Second)
	l.serves(names[0])
	return l
}

func (l *lab) node(name string) *node {
	for _, n := range l.nodes {
		if n.name == name {
			return n
		}
	}
	l.t.Fatalf("no replica is named %q", name)
	return nil
}

// start starts a new process for a replica.
func (l *lab) start(n *node) {
	n.starts++
	n.inc = n.name + string(rune('0'+n.starts))
	var d core.Durable
	var err error
	n.meta, err = meta.Open(n.path, "v")
	fresh := errors.Is(err, fs.ErrNotExist)
	if fresh {
		n.meta, err = meta.Create(n.path, "v")
	} else if err == nil {
		d = n.meta.Durable()
	}
	if err != nil {
		l.t.Fatal(err)
	}
	n.meta.AllowRecords = true
	o := l.opts
	o.Node, o.Incarnation, o.Boot, o.New = n.name, n.inc, n.boot, fresh && !n.forgot
	n.m = core.New(o, d, l.now)
}

// kill kills a replica's process and discards its pending Actions.
func (l *lab) kill(n *node) {
	for _, o := range l.nodes {
		l.unlink(n, o)
	}
	n.m, n.pending = nil, nil
	if err := n.meta.Close(false); err != nil {
		l.t.Fatal(err)
	}
	n.meta = nil
	l.deliverRecord()
}

// restart starts a process for a stopped replica and connects it to all others.
func (l *lab) restart(n *node) {
	l.start(n)
	for _, o := range l.nodes {
		l.link(n, o)
	}
	l.deliverRecord()
	l.settle()
}

func (l *lab) link(a, b *node) {
	if a == b || a.m == nil || b.m == nil || a.up[b.name] {
		return
	}
	a.up[b.name], b.up[a.name] = true, true
	a.m.Connected(b.name, b.inc, l.now)
	b.m.Connected(a.name, a.inc, l.now)
}

func (l *lab) unlink(a, b *node) {
	if !a.up[b.name] {
		return
	}
	delete(a.up, b.name)
	delete(b.up, a.name)
	delete(l.held, [2]string{a.name, b.name})
	delete(l.held, [2]string{b.name, a.name})
	for _, e := range [][2]*node{{a, b}, {b, a}} {
		if e[0].m != nil {
			e[0].m.Disconnected(e[1].name, l.now)
		}
	}
}

// cut closes a replica's streams until join is called. The others continue without it.
func (l *lab) cut(n *node) {
	for _, o := range l.nodes {
		l.unlink(n, o)
	}
	l.settle()
}

func (l *lab) join(n *node) {
	for _, o := range l.nodes {
		l.link(n, o)
	}
	l.settle()
}

// commit makes c the record, which keeps the ages of the replicas that stay in sync.
func (l *lab) commit(c core.Config) {
	maps.DeleteFunc(l.ages, func(n string, _ uint64) bool { return !l.rec.InSync(n) || !c.InSync(n) })
	l.rec = c
}

// deliverRecord passes the record and the live workers to all replicas.
func (l *lab) deliverRecord() {
	alive := map[string]string{}
	for _, n := range l.nodes {
		alive[n.name] = ""
		if n.m != nil {
			alive[n.name] = n.inc
		}
	}
	for _, n := range l.nodes {
		if n.m != nil && n != l.apart {
			n.m.Configure(l.rec.Clone(), l.now)
			n.m.Recall(maps.Clone(l.ages), l.now)
			n.m.Attest(alive, l.now)
		}
	}
}

// settle carries out the replicas' work until none is left.
func (l *lab) settle() {
	for busy := true; busy; {
		busy = false
		for _, n := range l.nodes {
			if n.m != nil {
				busy = l.step(n) || busy
			}
		}
	}
}

func (l *lab) step(n *node) (busy bool) {
	r := n.m.Ready()
	for _, a := range r.Answers {
		if _, twice := l.ended[a.ID]; twice {
			l.t.Fatalf("operation %d is answered twice", a.ID)
		}
		l.ended[a.ID] = a.Err
	}
	for _, d := range r.Drop {
		l.unlink(n, l.node(d))
		busy = true
	}
	for _, s := range r.Sends {
		if n.m == nil || !n.up[s.To] {
			continue
		}
		busy = true
		msg := s.Msg
		msg.Data = bytes.Clone(msg.Data)
		k := [2]string{n.name, s.To}
		if q, stuck := l.held[k]; stuck || l.hold != nil && l.hold(n.name, s.To, &msg) {
			l.held[k] = append(q, msg)
			continue
		}
		l.node(s.To).m.Receive(n.name, &msg, l.now)
	}
	for _, a := range r.Actions {
		if n.m == nil {
			return true
		}
		busy = true
		if l.late != nil && l.late(n, &a) {
			n.pending = append(n.pending, a)
		} else {
			l.do(n, a)
		}
	}
	for _, c := range r.CAS {
		busy = true
		out := core.Refused
		if n == l.apart {
			out = core.Unknown
		} else if c.Epoch == l.rec.Epoch {
			out = core.Committed
			l.commit(c.Config.Clone())
		}
		if l.lost != nil && l.lost(n, &c) {
			out = core.Unknown
		}
		if n.m != nil {
			n.m.Answered(c.Request, out, l.now)
		}
		if out != core.Unknown {
			l.deliverRecord()
		}
	}
	if r.Ages != nil && n != l.apart && r.Ages.Epoch == l.rec.Epoch {
		busy = true
		if l.ages == nil {
			l.ages = map[string]uint64{}
		}
		maps.Copy(l.ages, r.Ages.Of)
		l.deliverRecord()
	}
	if r.Refresh {
		busy = true
		l.deliverRecord()
	}
	return busy
}

// flow resumes a stalled stream and delivers its queued messages.
func (l *lab) flow(from, to string) {
	k := [2]string{from, to}
	q := l.held[k]
	delete(l.held, k)
	for i := range q {
		if l.node(to).m != nil && l.node(to).up[from] {
			l.node(to).m.Receive(from, &q[i], l.now)
		}
	}
	l.settle()
}

// finish runs the delayed Actions.
func (l *lab) finish(n *node) {
	as := n.pending
	n.pending = nil
	for _, a := range as {
		l.do(n, a)
	}
	l.settle()
}

func (l *lab) do(n *node, a core.Action) {
	if l.saw != nil {
		l.saw(n, &a)
	}
	if n.m == nil {
		return // saw killed it
	}
	var r core.Result
	if l.took != nil {
		r.Took = l.took(n, &a)
	}
	if l.fails != nil {
		r.Err = l.fails(n, &a)
	}
	switch {
	case r.Err != nil:
	case a.Persist != nil:
		r.Err = n.meta.Apply(a.Persist)
	case a.Kind == core.Flush:
		n.undo = nil
	case a.Kind == core.Write, a.Kind == core.Zero, a.Kind == core.Unmap:
		at := n.data[a.Off : a.Off+a.Len]
		n.undo = append(n.undo, undo{a.Off, bytes.Clone(at)})
		if a.Kind == core.Write {
			copy(at, a.Data)
		} else {
			clear(at)
		}
	case a.Kind == core.Read:
		if a.Data == nil {
			a.Data = make([]byte, a.Len)
			r.Data = a.Data
		}
		copy(a.Data, n.data[a.Off:a.Off+a.Len])
	case a.Kind == core.Sum:
		for at := a.Off; at < a.Off+a.Len; at += core.SumSize {
			r.Sums = append(r.Sums, crc32.ChecksumIEEE(n.data[at:min(at+core.SumSize, a.Off+a.Len)]))
		}
	}
	n.m.Done(a.ID, r, l.now)
}

// pass advances time by d.
func (l *lab) pass(d time.Duration) {
	for end := l.now.Add(d); l.now < end; {
		l.now = l.now.Add(50 * time.Millisecond)
		for _, n := range l.nodes {
			if n.m != nil {
				n.m.Tick(l.now)
			}
		}
		l.settle()
	}
}

// submit submits an operation to a replica. Its result appears in l.ended.
func (l *lab) submit(n *node, op core.Op) uint64 {
	l.id++
	op.ID = l.id
	n.m.Submit(op, l.now)
	l.settle()
	return l.id
}

func fill(v byte) []byte { return bytes.Repeat([]byte{v}, 4096) }

// put returns an operation that writes one block.
func put(off int64, v byte) core.Op {
	return core.Op{Kind: core.Write, Off: off, Len: 4096, Data: fill(v)}
}

// write writes one block through the primary and expects success.
func (l *lab) write(off int64, v byte) {
	l.t.Helper()
	l.good(l.submit(l.node(l.rec.Primary), put(off, v)))
}

func (l *lab) good(id uint64) {
	l.t.Helper()
	if err, ok := l.ended[id]; !ok || err != nil {
		l.t.Fatalf("operation %d: answered %v, error %v", id, ok, err)
	}
}

func (l *lab) serves(name string) {
	l.t.Helper()
	if s := l.node(name).m.State(); s.Role != core.Serving {
		l.t.Fatalf("%s is %s: %s; the record: %+v", name, s.Role, s.Why, l.rec)
	}
}

// equal checks that every replica is in sync and identical to the primary.
func (l *lab) equal() {
	l.t.Helper()
	if len(l.rec.ISR) != len(l.nodes) {
		l.t.Fatalf("in sync are only %v", l.rec.ISR)
	}
	p := l.node(l.rec.Primary)
	for _, n := range l.nodes {
		if bytes.Equal(p.data, n.data) {
			continue
		}
		for off := int64(0); off < l.size; off += 4096 {
			if a, b := p.data[off:off+4096], n.data[off:off+4096]; !bytes.Equal(a, b) {
				l.t.Errorf("wrong outcome: in sync, and the block at %d KiB differs: the primary %s has %d, %s has %d",
					off>>10, p.name, a[0], n.name, b[0])
			}
		}
	}
}
