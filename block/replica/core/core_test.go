package core

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// pair is a primary and one in-sync secondary, whose pending work is carried out immediately.
type pair struct {
	m       [2]*Member
	now     env.Boot
	answers int
}

func newPair(t testing.TB) *pair {
	t.Helper()
	p := &pair{now: 1e9}
	cfg := Config{UUID: "v", Size: 1 << 30, BlockSize: 4096, Epoch: 1, Primary: "a", ISR: []string{"a", "b"}, Lineage: "l"}
	for i, n := range []string{"a", "b"} {
		p.m[i] = New(Options{Node: n, Incarnation: n + "1", Boot: "x", New: true}, Durable{}, p.now)
	}
	p.m[0].Connected("b", "b1", p.now)
	p.m[1].Connected("a", "a1", p.now)
	for _, m := range p.m {
		m.Configure(cfg, p.now)
		m.Attest(map[string]string{"a": "a1", "b": "b1"}, p.now)
	}
	p.settle()
	if r := p.m[0].State(); r.Role != Serving {
		t.Fatalf("the primary is %s: %s", r.Role, r.Why)
	}
	return p
}

func (p *pair) settle() {
	for busy := true; busy; {
		busy = false
		for i, m := range p.m {
			r := m.Ready()
			p.answers += len(r.Answers)
			for k := range r.Sends {
				p.m[1-i].Receive([]string{"a", "b"}[i], &r.Sends[k].Msg, p.now)
				busy = true
			}
			for _, a := range r.Actions {
				m.Done(a.ID, Result{}, p.now)
				busy = true
			}
			for _, c := range r.CAS {
				m.Answered(c.Request, Committed, p.now)
				busy = true
			}
		}
	}
}

// After a handover, the old primary leaves the volume to the new one for a while, but takes it back
// promptly if the new one dies.
func TestHandoverToOneThatDies(t *testing.T) {
	p := newPair(t)
	a, b := p.m[0], p.m[1]
	tell := func(c Config, alive map[string]string) {
		for _, m := range p.m {
			m.Configure(c, p.now)
			m.Attest(alive, p.now)
		}
		p.settle()
	}
	alive := map[string]string{"a": "a1", "b": "b1"}
	wish := a.record.Clone()
	wish.Epoch, wish.Preferred = wish.Epoch+1, "b"
	tell(wish, alive)
	for range 20 {
		p.now = p.now.Add(10 * time.Millisecond)
		a.Tick(p.now)
		b.Tick(p.now)
		p.settle()
		tell(b.record, alive)
	}
	if r := b.State(); r.Role != Serving {
		t.Fatalf("b is %s: %s", r.Role, r.Why)
	}
	a.Disconnected("b", p.now)
	a.Attest(map[string]string{"a": "a1", "b": ""}, p.now)
	for range 20 { // a tenth of the lease duration
		p.now = p.now.Add(10 * time.Millisecond)
		a.Tick(p.now)
		for busy := true; busy; {
			r := a.Ready()
			for _, x := range r.Actions {
				a.Done(x.ID, Result{}, p.now)
			}
			for _, c := range r.CAS {
				a.Answered(c.Request, Committed, p.now)
			}
			busy = len(r.Actions)+len(r.CAS) > 0
		}
	}
	if r := a.State(); r.Role != Serving {
		t.Errorf("a is %s: %s", r.Role, r.Why)
	}
}

// A change of the record invalidates the successor's request. The successor has not declined, so the
// primary hands over again without a delay.
func TestHandoverThatAChangeOfTheRecordInterrupts(t *testing.T) {
	p := newPair(t)
	a, b := p.m[0], p.m[1]
	c := a.record.Clone()
	c.Epoch, c.Preferred = c.Epoch+1, "b"
	interrupted := false
	for range 100 {
		p.now = p.now.Add(10 * time.Millisecond)
		for i, m := range p.m {
			m.Configure(c, p.now)
			m.Tick(p.now)
			r := m.Ready()
			for k := range r.Sends {
				p.m[1-i].Receive(m.opts.Node, &r.Sends[k].Msg, p.now)
			}
			for _, x := range r.Actions {
				m.Done(x.ID, Result{}, p.now)
			}
			for _, cas := range r.CAS {
				switch {
				case m == b && !interrupted:
					interrupted = true
					c.Epoch++
					m.Answered(cas.Request, Refused, p.now)
				case cas.Epoch == c.Epoch:
					c = cas.Config
					m.Answered(cas.Request, Committed, p.now)
				default:
					m.Answered(cas.Request, Refused, p.now)
				}
			}
		}
	}
	if r := b.State(); !interrupted || r.Role != Serving {
		t.Errorf("b is %s, and its first request was refused: %v", r.Role, interrupted)
	}
}

// The write path must not allocate, because it runs for every write in production.
func TestWriteAllocatesNothing(t *testing.T) {
	p := newPair(t)
	data := make([]byte, 4096)
	id := uint64(0)
	write := func() {
		for i := range int64(64) { // in flight at once
			id++
			p.m[0].Submit(Op{ID: id, Kind: Write, Off: i * 8192, Len: 4096, Data: data}, p.now)
		}
		p.settle()
	}
	for range 50 {
		write()
	}
	if n := testing.AllocsPerRun(100, write) / 64; n > 0.1 {
		t.Errorf("%.2f allocations for a write on both replicas, want none", n)
	}
	if p.answers != int(id) {
		t.Errorf("%d of %d writes were answered", p.answers, id)
	}
}

func BenchmarkWrite(b *testing.B) {
	p := newPair(b)
	data := make([]byte, 4096)
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		p.m[0].Submit(Op{ID: uint64(i + 1), Kind: Write, Off: int64(i%512) * 8192, Len: 4096, Data: data}, p.now)
		if i%256 == 255 {
			p.settle()
		}
	}
}

// Overlapping tasks acquire their ranges in arrival order, readers share them, and no task is left
// waiting.
func TestLocks(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var l rangeLocks
		type held struct {
			t    *task
			has  bool
			gone bool
		}
		var all []*held
		has := func(t *task) {
			for _, h := range all {
				if h.t == t {
					h.has = true
				}
			}
		}
		check := func() {
			for i, h := range all {
				free := true
				for _, o := range all[:i] {
					if !o.gone && (o.t.excl || h.t.excl) && o.t.off < h.t.end && h.t.off < o.t.end {
						free = false
					}
				}
				if !h.gone && h.has != free {
					t.Fatalf("task %d has its range: %v, want %v", i, h.has, free)
				}
			}
		}
		for range 120 {
			if k := r.IntN(len(all) + 1); k < len(all) && all[k].has && !all[k].gone {
				all[k].gone = true
				for _, f := range l.drop(all[k].t, nil) {
					has(f)
				}
			} else {
				x := &task{}
				x.off = r.Int64N(40)
				x.end, x.excl = x.off+1+r.Int64N(8), r.IntN(2) == 0
				all = append(all, &held{t: x})
				if l.add(x) {
					has(x)
				}
			}
			check()
		}
	}
}
