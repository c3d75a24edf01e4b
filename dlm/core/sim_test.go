package core

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// run runs the random simulation for one seed.
func run(seed uint64, loud bool) *cluster {
	rnd := rand.New(rand.NewPCG(seed, 24))
	c := newCluster(2+rnd.IntN(4), 1+rnd.IntN(2))
	c.loud = loud
	c.modes = [][]Mode{{NL, CR, CW, PR, PW, EX}, {NL, EX}, {NL, PR, CW, PR, CW}, {NL, CR, PR, PR, EX}}[rnd.IntN(4)]
	c.plain = rnd.IntN(2) == 0
	c.patience, c.parts = rnd.IntN(3), seed%5 == 2
	c.slow, c.renews = rnd.IntN(len(c.net)), seed%4 == 3
	for _, n := range c.nodes {
		c.join(n)
	}
	c.settle()

	calm, hasty := rnd.IntN(20), rnd.IntN(80) // faults per 1000 steps: normally, and during a recovery
	for range 100 + rnd.IntN(500) {
		if c.broken != "" {
			return c
		}
		n := c.nodes[rnd.IntN(len(c.nodes))]
		faults := calm
		if n.member && !n.s.Running() {
			faults = hasty
		}
		switch {
		case rnd.IntN(1000) < faults:
			c.fault(rnd, n)
		case n.dead && rnd.IntN(8) == 0:
			c.fence(n)
		case n.member && n.stopped < c.gen && rnd.IntN(2) == 0:
			c.stop(n)
		case n.member && n.started < c.gen && c.mayStart() && rnd.IntN(2) == 0:
			c.start(n)
		case rnd.IntN(3) > 0:
			if at := c.busy(rnd); at >= 0 {
				c.deliver(at)
			}
		case n.s != nil && !n.silent:
			c.use(rnd, n)
		}
	}
	c.settle()
	return c
}

// busy returns the index of a network path that has a message in flight, or -1.
func (c *cluster) busy(rnd *rand.Rand) int {
	first := rnd.IntN(len(c.net))
	for i := range c.net {
		if at := (first + i) % len(c.net); len(c.net[at]) > 0 && (at != c.slow || rnd.IntN(20) == 0) {
			return at
		}
	}
	return -1
}

// use performs a random client operation.
func (c *cluster) use(rnd *rand.Rand, n *node) {
	flags := []Flags{
		0, 0, 0, 0, 0, 0, NoQueue, NoQueueBast | NoQueue, QueCvt, ConvDeadlk, NoDlckWt, HeadQue, NoOrder, AltPR, AltCW,
		Expedite,
	}
	f := flags[rnd.IntN(len(flags))]
	f |= flags[rnd.IntN(len(flags))]
	if c.plain {
		f = 0
	}
	if rnd.IntN(2) == 0 {
		f |= ValBlk
	}
	mode := c.modes[rnd.IntN(len(c.modes))]
	if len(c.clients) == 0 || rnd.IntN(3) == 0 && len(c.clients) < 12 {
		p := byteRange{}
		if c.parts && rnd.IntN(4) > 0 {
			begin := rnd.Uint64N(pieces)
			p = byteRange{begin, begin + 1 + rnd.Uint64N(pieces-begin)}
		}
		c.lockPart(n, rnd.IntN(len(c.res)), p, mode, f)
		return
	}

	k := c.clients[rnd.IntN(len(c.clients))]
	if k.gone || k.node.s == nil || k.node.silent {
		return
	}
	switch op := rnd.IntN(10); {
	case op < 5:
		c.convert(k, mode, f)
	case op < 8:
		c.unlock(k, rnd.IntN(4) == 0)
	case op < 9:
		c.cancel(k)
	default:
		k.node.s.Sweep()
		c.took(k.node)
	}
}

// fault injects a membership change at an arbitrary time, with or without a cause.
func (c *cluster) fault(rnd *rand.Rand, n *node) {
	members := 0
	for _, m := range c.nodes {
		if m.member {
			members++
		}
	}
	switch op := rnd.IntN(4); {
	case c.renews && n.member && rnd.IntN(3) == 0:
		c.seen["restarts"]++
		c.restart(n, func() bool { return rnd.IntN(2) == 0 })
	case n.s == nil:
		c.seen["joins"]++
		c.join(n)
	case n.member && op > 1 && members > 1:
		c.seen["losses"]++
		c.lose(n, op == 2)
	case n.member:
		c.seen["changes without a reason"]++
		c.change()
	}
	for at, q := range c.net { // connections break and lose messages in flight
		if len(q) > 0 && rnd.IntN(3) == 0 {
			c.net[at] = q[:rnd.IntN(len(q))]
		}
	}
}

// Clients on several nodes perform random operations while nodes fail, are partitioned and rejoin,
// and while changes interrupt each other.
func TestSimulation(t *testing.T) {
	testproc.AllRulesOn(t)
	n, seen := 0, map[string]int{}
	simulate := func(s uint64) {
		c := run(s, false)
		if c.broken != "" {
			c = run(s, true)
			t.Fatalf("SIM_FROM=%d SIM_SEEDS=1: %s\n%s", s, c.broken,
				strings.Join(append(c.trace[max(0, len(c.trace)-2000):], c.dump()...), "\n"))
		}
		for k, v := range c.seen {
			seen[k] += v
		}
	}
	simulate(22411) // a lock is sent to its new master again after an interrupted change
	simulate(61112) // a resource migrates while its directory node is still in recovery
	simulate(58311) // a new process writes the first value block under a restored lock
	for s := range testproc.Seeds(t, 500) {
		n++
		simulate(s)
	}
	t.Logf("PROOF %d seeds: %v", n, seen)
	for _, k := range []string{
		"granted", "would wait", "deadlock", "cancelled", "unlocked", "losses", "joins", "restarts", "valid value blocks",
		"moves", "parts",
	} {
		if n >= 200 && seen[k] < n/20 {
			t.Errorf("too little happened: %d %s", seen[k], k)
		}
	}
}
