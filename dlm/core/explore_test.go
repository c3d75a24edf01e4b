package core

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// clone returns a deep copy of a slab.
func (s *slab[T]) clone() slab[T] {
	c := slab[T]{used: s.used, free: slices.Clone(s.free)}
	for _, chunk := range s.chunks {
		n := new([perChunk]T)
		*n = *chunk
		c.chunks = append(c.chunks, n)
	}
	return c
}

func (s *Space) clone() *Space {
	c := *s
	c.locks, c.resources = s.locks.clone(), s.resources.clone()
	c.blocks.chunks = nil
	for _, chunk := range s.blocks.chunks {
		n := make([]byte, blockChunk)
		copy(n, chunk[:s.blocks.end*blockUnit])
		c.blocks.chunks = append(c.blocks.chunks, n)
	}
	c.buckets, c.idle = slices.Clone(s.buckets), slices.Clone(s.idle)
	c.members, c.early = slices.Clone(s.members), slices.Clone(s.early)
	c.calls, c.sends, c.values = nil, nil, nil
	return &c
}

// clone copies a cluster between two steps.
func (c *cluster) clone() *cluster {
	n := *c
	n.nodes = nil
	for _, m := range c.nodes {
		k := *m
		if m.s != nil {
			k.s = m.s.clone()
		}
		n.nodes = append(n.nodes, &k)
	}
	n.clients = nil
	for _, k := range c.clients {
		o := *k
		o.node = n.nodes[k.node.id-1]
		n.clients = append(n.clients, &o)
	}
	n.net, n.res = slices.Clone(c.net), slices.Clone(c.res)
	n.trace = slices.Clone(c.trace)
	return &n
}

func bytesOf[T any](p *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(p)), unsafe.Sizeof(*p)) }

var seed = maphash.MakeSeed()

// sum hashes the state in order to recognize visited states. Two states that differ only in
// irrelevant details may hash differently, which only makes the search longer.
func (c *cluster) sum(h *maphash.Hash) {
	message := func(m Message) {
		name, value := m.Name, m.Value
		m.Name, m.Value, m.Later = nil, nil, false
		h.Write(bytesOf(&m))
		h.Write(name)
		h.Write(value)
	}
	for _, n := range c.nodes {
		fmt.Fprint(h, n.member, n.dead, n.silent, n.stopped, n.started, n.since)
		if n.s == nil {
			continue
		}
		fmt.Fprint(h, n.s.stage, n.s.gen, n.s.finished, n.s.missing, n.s.members, n.s.count, len(n.s.early))
		for i := uint32(1); i <= n.s.locks.used; i++ {
			h.Write(bytesOf(n.s.locks.at(i)))
		}
		for i := uint32(1); i <= n.s.resources.used; i++ {
			h.Write(bytesOf(n.s.resources.at(i)))
		}
		for _, m := range n.s.early {
			message(m)
		}
	}
	for at, q := range c.net {
		h.WriteByte(byte(at))
		for _, m := range q {
			message(m)
		}
	}
	for _, k := range c.clients {
		fmt.Fprint(h, k.node.id, k.id, k.held, k.wants, k.doing, k.ends, k.writes, k.floor, k.doubts)
	}
}

// explorer enumerates all possible steps in every order.
type explorer struct {
	scripts [][]string // the sequence of operations of each node's client
	deaths  int        // number of node failures, of any node at any step
	changes int        // number of spontaneous changes, at any step
	seen    map[uint64]bool
	ends    int
	limit   int
}

type position struct {
	c               *cluster
	at              [4]int // position in each script
	deaths, changes int
}

// moves returns the steps that are possible at p.
func (e *explorer) moves(p *position) (all []func(*position)) {
	c := p.c
	for at, q := range c.net {
		if len(q) > 0 {
			all = append(all, func(p *position) { p.c.deliver(at) })
		}
	}
	for i, n := range c.nodes {
		switch {
		case n.dead:
			all = append(all, func(p *position) { p.c.fence(p.c.nodes[i]) })
			continue
		case !n.member:
			continue
		case n.stopped < c.gen:
			all = append(all, func(p *position) { p.c.stop(p.c.nodes[i]) })
		case n.started < c.gen && c.mayStart():
			all = append(all, func(p *position) { p.c.start(p.c.nodes[i]) })
		}
		if p.deaths < e.deaths {
			all = append(all, func(p *position) { p.deaths++; p.c.lose(p.c.nodes[i], true) })
		}
		if i < len(e.scripts) && p.at[i] < len(e.scripts[i]) && p.free(i) {
			all = append(all, func(p *position) { p.at[i]++; p.do(i, e.scripts[i][p.at[i]-1]) })
		}
	}
	if p.changes < e.changes {
		all = append(all, func(p *position) { p.changes++; p.c.change() })
	}
	return all
}

// free reports whether a client's last operation has completed.
func (p *position) free(i int) bool {
	return !slices.ContainsFunc(p.c.clients, func(k *claim) bool { return k.node.id == uint32(i+1) && k.doing != idle })
}

func (p *position) do(i int, step string) {
	n := p.c.nodes[i]
	f := strings.Fields(step)
	switch {
	case f[0] == "lock":
		p.c.lock(n, int(f[2][0]-'0'), Mode(slices.Index(modeNames[:], f[1])-1), ValBlk)
		return
	}
	for _, k := range slices.Clone(p.c.clients) {
		if k.node != n || k.gone {
			continue
		}
		if f[0] == "unlock" {
			p.c.unlock(k, false)
		} else {
			p.c.convert(k, Mode(slices.Index(modeNames[:], f[1])-1), ValBlk)
		}
		return
	}
}

func (e *explorer) explore(t *testing.T, p *position) {
	if p.c.broken != "" {
		return
	}
	var h maphash.Hash
	h.SetSeed(seed)
	p.c.sum(&h)
	fmt.Fprint(&h, p.at, p.deaths, p.changes)
	if e.seen[h.Sum64()] || len(e.seen) >= e.limit {
		return
	}
	e.seen[h.Sum64()] = true

	moves := e.moves(p)
	if len(moves) == 0 {
		e.ends++
		p.c.settle()
		return
	}
	first := len(e.seen) // varies the order, so that a limited search spreads out
	for i := range moves {
		m := moves[(first+i)%len(moves)]
		next := &position{c: p.c.clone(), at: p.at, deaths: p.deaths, changes: p.changes}
		m(next)
		e.explore(t, next)
		if next.c.broken != "" {
			p.c.broken, p.c.trace = next.c.broken, next.c.trace
			return
		}
	}
}

// begin returns the initial position, in which all nodes are running.
func begin(nodes, resources int) *position {
	p := &position{c: newCluster(nodes, resources)}
	p.c.loud = true
	for _, n := range p.c.nodes {
		p.c.join(n)
	}
	p.c.settle()
	p.c.trace = nil
	return p
}

// TestExplore explores all interleavings, with a node failure or another change at each step.
func TestExplore(t *testing.T) {
	testproc.AllRulesOn(t)
	for _, c := range []struct {
		name             string
		nodes, resources int
		e                explorer
	}{
		{"two nodes and a death", 2, 1, explorer{deaths: 1, scripts: [][]string{
			{"lock EX 0", "unlock"}, {"lock EX 0", "unlock"}}}},
		{"two nodes and a change", 2, 1, explorer{changes: 1, scripts: [][]string{
			{"lock EX 0", "unlock"}, {"lock PR 0", "unlock"}}}},
		{"three nodes and a death", 3, 1, explorer{deaths: 1, scripts: [][]string{
			{"lock EX 0"}, {"lock PR 0", "unlock"}}}},
		{"conversions", 2, 1, explorer{changes: 1, scripts: [][]string{
			{"lock PR 0", "convert CW", "unlock"}, {"lock CW 0"}}}},
		{"a death and a change", 3, 1, explorer{deaths: 1, changes: 1, scripts: [][]string{
			{"lock EX 0"}, {"lock PR 0"}}}},
		{"two resources", 2, 2, explorer{deaths: 1, scripts: [][]string{
			{"lock EX 0", "unlock"}, {"lock EX 1", "unlock"}}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			e := c.e
			e.seen, e.limit = map[uint64]bool{}, testproc.Number(t, "SIM_STATES", 4000)
			p := begin(c.nodes, c.resources)
			e.explore(t, p)
			if p.c.broken != "" {
				t.Fatalf("%s\n%s", p.c.broken, strings.Join(append(p.c.trace, p.c.dump()...), "\n"))
			}
			t.Logf("PROOF %d states, %d ends, complete: %v", len(e.seen), e.ends, len(e.seen) < e.limit)
		})
	}
}
