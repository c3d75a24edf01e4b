package replica

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/referee"
)

// This file simulates the loss of replication links while every node still reaches the Raft log, and
// the minimum number of in-sync replicas.

// maxPause is the longest time for which the loss of a link may stop writes.
const maxPause = 4 * time.Second

// unplug configures a run whose only fault is the loss of replication links.
func (o *Options) unplug() {
	*o = Options{Seed: o.Seed, Nodes: 2 + int(o.Seed%3), Confirm: o.Confirm, Think: 100 * time.Millisecond,
		Faults: 10 * time.Second, Extents: 3, Active: 2, Copied: 64, Slot: 1 << 20, Format: o.Format, Referee: true,
		Unplug: true}
}

// requireMinimum adds a minimum number of in-sync replicas, and the leader's referee, to a run.
func (o *Options) requireMinimum() { o.MinInSync, o.Referee = 2+int(o.Seed/8)%(o.Nodes-1), true }

// admits reports whether a CAS passes the worker's check of its link and the leader's referee.
func (c *cluster) admits(p *proc, k *core.CAS) bool {
	r := &c.log.rec
	if !c.o.Referee || k.Epoch != r.Epoch || k.Contest == core.Uncontested || k.Contest == core.Undecided && !p.n.unplugged {
		return true
	}
	q := referee.Request{Volume: r.UUID, From: p.n.name, Primary: p.n.name == r.Primary,
		Needed: func() bool { return c.singlePath }}
	for _, name := range r.ISR {
		if name != p.n.name && (name == r.Primary || !k.Config.InSync(name)) && c.log.alive[name] != "" {
			q.Rivals = append(q.Rivals, name)
		}
	}
	return c.referee.Admit(env.Boot(c.now), q)
}

// unplugLinks cuts off the primary, a secondary or every node, in one direction or in both, or lets
// the primary pass only small packets. It then checks which replicas continue, and for how long writes have stopped.
func (c *cluster) unplugLinks() {
	c.after(c.between(2*time.Second, 3*time.Second), func() {
		primary := c.find(c.log.rec.Primary)
		victims, want := []*node{primary}, []string{primary.name}
		switch c.r.IntN(6) {
		case 0:
			victims = c.nodes
		case 1:
			c.singlePath = true
		case 2:
			victims = []*node{c.nodes[(primary.i+1+c.r.IntN(len(c.nodes)-1))%len(c.nodes)]}
			fallthrough
		default:
			want = slices.DeleteFunc(slices.Sorted(slices.Values(c.log.rec.ISR)), func(n string) bool { return n == victims[0].name })
		}
		way := c.r.IntN(3)
		if len(c.nodes) > 2 && len(victims) == 1 && !slices.Contains(want, primary.name) && c.o.Seed%2 == 0 {
			c.logf("%s passes only small packets", primary.name)
			primary.narrow, victims = true, nil
		}
		for _, n := range victims {
			c.logf("%s is unplugged; sends: %v, receives: %v", n.name, way == 0, way == 1)
			n.unplugged = true
			for _, m := range c.nodes {
				c.cut[[2]int{n.i, m.i}] = c.cut[[2]int{n.i, m.i}] || way != 0
				c.cut[[2]int{m.i, n.i}] = c.cut[[2]int{m.i, n.i}] || way != 1
			}
		}
		c.after(c.o.Faults-c.now-time.Millisecond, func() {
			c.check("the side without the fault continues", slices.Equal(slices.Sorted(slices.Values(c.log.rec.ISR)), want),
				"in sync are %v, want %v", c.log.rec.ISR, want)
			limit := maxPause
			if way == 1 { // unlike TCP, the simulated streams keep delivering without acknowledgments
				limit += time.Second / 2
			}
			pause := max(c.hist.pause, c.now-c.hist.lastAck)
			c.check("the loss of a link pauses writes only briefly", pause < limit, "no write was acknowledged for %v", pause)
		})
	})
}

// checkMinimum checks that an acknowledged write is on the required number of replicas.
func (c *cluster) checkMinimum(p *proc, o *op) {
	if c.o.MinInSync == 0 {
		return
	}
	copies := 0
	for _, n := range c.nodes {
		if n.written[o.val] {
			copies++
		}
	}
	c.check("an acknowledged write is on the minimum number of replicas", o.val == 0 || copies >= c.o.MinInSync,
		"%s acknowledges write %d, which has reached %d replicas", p.inc, o.val, copies)
}

// resign lets the worker of a node that has lost the Raft log decline to be the primary for that time, as it does
// after it has also lost its hosts.
func (c *cluster) resign(n *node, for_ time.Duration) {
	p := n.proc
	if p == nil || c.o.Seed%2 == 0 {
		return
	}
	set := func(on bool) {
		p.handle("log", func() {
			p.m.Resign(on)
			p.m.Recall(nil, p.now())
		})
	}
	set(true)
	c.after(for_, func() { set(false) })
}
