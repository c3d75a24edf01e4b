package sim

import (
	"time"

	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// The third suite simulates a split brain. An operator forces quorum on one node in the mistaken
// belief that the others are gone. As in clusterd, fence/race decides how a node reacts to another
// node's report. The model uses the rules of node/control and node/feature/quorum to decide when
// nodes query each other and which partitions count as alive.

// These are the invariants of the split-brain suite.
const (
	partitionsAgree      = "H1 once two partitions reconnect, a host never reads older data from one than it wrote to the other"
	operatorDiscards     = "H2 only an operator may discard the writes of a partition that kept running"
	suspendsOnSplitBrain = "H3 a partition suspends I/O if, and only if, another partition has a quorum"
	chosenPartitionWins  = "H4 after an operator has chosen a partition, every node serves that partition's data"
)

const (
	meets = 10 * ttl // time within which partitions in contact must have stopped
	// forgets is the time after the other partition's start from which writes are evident from the
	// nodes' lease records.
	forgets = 7 * time.Minute
	notes   = time.Minute     // how often a node records that it holds a lease
	differ  = 5 * time.Minute // tolerated wall clock difference (maxClockSkew in node/feature/quorum)
)

// splitBrainNode is one node of the split-brain suite.
type splitBrainNode struct {
	i   int
	clk *clock

	// These fields are stored on the node's disk.
	// life is the cluster incarnation of the node's log. other is the incarnation of the partition
	// because of which the node has stopped.
	life, other uint64
	leased      uint64 // the incarnation in which it last recorded a lease
	leasedAt    time.Time

	up, held, shut bool // shut: it does not participate in Raft yet
	gen            int
	asked, lease   env.Boot
	led            bool // it has seen a quorum since it started
	deciding       bool
	// heard holds since when each node of an earlier incarnation has been reporting a quorum.
	heard map[int]env.Boot
}

// life is an incarnation of the cluster.
type life struct {
	voters []int
	since  time.Time // when an operator created it by forcing quorum
	value  int       // the value that hosts read
	wrote  time.Duration
}

// splitBrainSim is the complete state of the split-brain simulation.
type splitBrainSim struct {
	*world
	nodes  []*splitBrainNode
	lives  map[uint64]*life
	newest uint64
	reach  time.Duration // since when two partitions have been in continuous contact
	value  int           // the last write acknowledged to a host
	// half is the incarnation that took that write, if the partitions had been in contact for long
	// enough by then.
	half uint64
}

// said is a node's report about itself.
type said struct {
	race.Half
	racing bool
	since  time.Time
}

func (c *splitBrainSim) answer(n *splitBrainNode) said {
	return said{race.Half{Life: n.life, Lives: n.lease > n.clk.Now(), Apart: n.other != 0, Other: n.other},
		n.shut || n.other != 0, c.lives[n.life].since}
}

// ask returns the reports of the nodes that n can reach at this moment.
func (c *splitBrainSim) ask(n *splitBrainNode) map[int]said {
	out := map[int]said{}
	for _, o := range c.nodes {
		if o != n && o.up && !o.held && c.linked(n.i, o.i) && !c.chance(c.loss) {
			out[o.i] = c.answer(o)
		}
	}
	return out
}

// leader returns the leader of an incarnation, which is a voter that reaches a majority, or nil.
func (c *splitBrainSim) leader(of uint64) *splitBrainNode {
	able := func(n *splitBrainNode) bool {
		return n.life == of && n.up && !n.held && !n.shut && n.other == 0
	}
	vs := c.lives[of].voters
	for _, v := range vs {
		n, obey := c.nodes[v], 0
		for _, w := range vs {
			if o := c.nodes[w]; able(n) && able(o) && c.linked(v, w) {
				obey++
			}
		}
		if obey > len(vs)/2 {
			return n
		}
	}
	return nil
}

// start starts clusterd on a node that may have been off for a long time.
func (c *splitBrainSim) start(n *splitBrainNode) {
	if n.up {
		return
	}
	n.up, n.held, n.shut, n.led, n.deciding = true, false, false, false, false
	n.gen++
	n.asked, n.lease, n.heard = 0, 0, map[int]env.Boot{}
	n.clk.hold(false)
	c.checkPeers(n)
	c.every(n, ttl/10, func() { c.renew(n) })
	c.every(n, ttl/2, func() { c.detectSplitBrain(n) })
}

func (c *splitBrainSim) stop(n *splitBrainNode) { n.up = false }

func (c *splitBrainSim) every(n *splitBrainNode, d time.Duration, f func()) {
	gen := n.gen
	var tick func()
	tick = func() {
		if !n.up || n.gen != gen {
			return
		}
		if !n.held {
			f()
		}
		c.after(c.between(d*9/10, d*11/10), tick)
	}
	c.after(c.between(0, d), tick)
}

// renew requests a lease from the leader.
func (c *splitBrainSim) renew(n *splitBrainNode) {
	l := c.leader(n.life)
	if l == nil || n.shut || n.other != 0 || !c.linked(l.i, n.i) || c.chance(c.loss) {
		return
	}
	n.asked, n.led = n.clk.Now(), true
	n.lease = n.asked.Add(ttl)
	if at := n.clk.Wall(); n.leased != n.life || at.Sub(n.leasedAt) >= notes {
		n.leased, n.leasedAt = n.life, at
	}
}

// checkPeers queries the other nodes before a node participates in Raft (CheckPeers in node/feature/quorum).
func (c *splitBrainSim) checkPeers(n *splitBrainNode) {
	if n.other != 0 || mutation.Off(mutation.HalvesStop) {
		return
	}
	from, later := -1, n.life
	for i, s := range c.ask(n) {
		if s.Life == n.life && (s.Lives || s.Apart) {
			return
		}
		if s.Life > later || s.Life == later && from > i {
			from, later = i, s.Life
		}
	}
	if from >= 0 {
		n.shut = true
		c.decide(n, from, later, false)
		n.shut = false
	}
}

// detectSplitBrain models Partitions.detectSplitBrain and compareHistory in node/feature/quorum.
func (c *splitBrainSim) detectSplitBrain(n *splitBrainNode) {
	in := c.ask(n)
	for i := range c.nodes {
		s, ok := in[i]
		if !ok {
			delete(n.heard, i)
			continue
		}
		if s.Life < n.life && !n.keepsQuorum(i, s.Lives) {
			s.Lives = false
		}
		own := c.answer(n).Half
		switch {
		case n.other != 0 && s.Life == n.other:
		case s.Life > n.life:
			c.hear(n, i, s.Life)
		case own.Meet(s.Half) != race.Part:
		case s.Life == n.life:
			c.part(n, s.Other)
		default:
			c.part(n, s.Life)
		}
	}
}

// keepsQuorum reports whether another node has had a quorum for longer than a lease lasts.
func (n *splitBrainNode) keepsQuorum(i int, quorate bool) bool {
	if !quorate {
		delete(n.heard, i)
		return false
	}
	if _, ok := n.heard[i]; !ok {
		n.heard[i] = n.clk.Now()
	}
	return n.clk.Now().Sub(n.heard[i]) > ttl+ttl/4
}

// hear handles the report of a later incarnation. n first waits to see whether its own lease is
// renewed.
func (c *splitBrainSim) hear(n *splitBrainNode, from int, later uint64) {
	if n.deciding {
		return
	}
	n.deciding = true
	begun, gen := n.clk.Now(), n.gen
	var look func()
	look = func() {
		switch {
		case n.gen != gen || !n.up:
		case n.held || n.lease > n.clk.Now() && n.asked < begun:
			c.after(ttl/40, look)
		default:
			n.deciding = false
			c.decide(n, from, later, n.lease > n.clk.Now())
		}
	}
	look()
}

// decide models Partitions.followLaterIncarnation in node/feature/quorum.
func (c *splitBrainSim) decide(n *splitBrainNode, from int, later uint64, renews bool) {
	if later <= n.life {
		return
	}
	theirs, since, lives := race.Half{Life: later}, time.Time{}, false
	if n.other == 0 {
		logs := c.ask(n)
		up, heard := 0, -1
		for i := range c.nodes {
			if s, ok := logs[i]; ok && s.Life == later && (i == from || heard < 0) {
				heard, theirs = i, s.Half
			}
		}
		if heard < 0 {
			return
		}
		for i, s := range logs {
			if s.Life == later && s.since.After(since) {
				since = s.since
			}
			lives = lives || !n.shut && s.Life == n.life && s.Apart
			if s.Life == n.life && !s.racing && c.votes(n.life, i) {
				up++
			}
		}
		if c.votes(n.life, n.i) {
			up++
		}
		lives = lives || renews || !n.shut && n.led && up > len(c.lives[n.life].voters)/2
		lives = lives || !since.IsZero() && n.leased == n.life && n.leasedAt.After(since.Add(differ))
	}
	own := race.Half{Life: n.life, Lives: lives, Apart: n.other != 0, Other: n.other}
	switch own.Meet(theirs) {
	case race.GoOn:
	case race.Part:
		c.part(n, later)
	case race.Follow:
		c.follow(n, later)
	}
}

func (c *splitBrainSim) votes(of uint64, i int) bool {
	for _, v := range c.lives[of].voters {
		if v == i {
			return true
		}
	}
	return false
}

func (c *splitBrainSim) part(n *splitBrainNode, other uint64) {
	if n.other == 0 {
		c.say("n%d of %d stops because of %d", n.i+1, n.life, other)
		n.other, n.lease = other, 0
	}
}

// follow sets a node's log aside and joins the later incarnation. Writes that reached only the
// node's partition are lost.
func (c *splitBrainSim) follow(n *splitBrainNode, later uint64) {
	was, is := c.lives[n.life], c.lives[later]
	long := was.wrote - is.since.Sub(time0)
	c.hold(operatorDiscards, long < forgets,
		"n%d discards the writes of incarnation %d, which continued for %v after incarnation %d began", n.i+1, n.life,
		long, later)
	c.say("n%d of %d follows %d", n.i+1, n.life, later)
	n.life, n.other, n.lease, n.led = later, 0, 0, false
}

// force forces quorum on n, which makes its partition the cluster.
func (c *splitBrainSim) force(n *splitBrainNode) {
	v := c.lives[n.life].value
	c.newest += 7
	c.say("force on n%d of %d makes %d", n.i+1, n.life, c.newest)
	n.life, n.other, n.lease = c.newest, 0, 0
	c.lives[n.life] = &life{voters: []int{n.i}, since: c.wall(), value: v, wrote: c.now}
}

func (c *splitBrainSim) wall() time.Time { return time0.Add(c.now) }

func (n *splitBrainNode) serves() bool {
	return n.up && !n.held && n.other == 0 && n.lease > n.clk.Now()
}

// host simulates a host with paths to all nodes, which writes through one node and reads through
// another.
func (c *splitBrainSim) host() {
	met := false
	for _, a := range c.nodes {
		for _, b := range c.nodes {
			on := a.up && b.up && !a.held && !b.held
			met = met || on && a.life != b.life && c.linked(a.i, b.i)
		}
	}
	if !met {
		c.reach = c.now
	}
	if n := c.nodes[c.r.IntN(len(c.nodes))]; n.serves() {
		l := c.lives[n.life]
		c.value++
		l.value, l.wrote, c.half = c.value, c.now, n.life
		if c.now-c.reach < meets {
			c.half = c.newest + 1
		}
	}
	if n := c.nodes[c.r.IntN(len(c.nodes))]; n.serves() {
		got := c.lives[n.life].value
		c.hold(partitionsAgree, got == c.value || c.half > c.newest,
			"a host reads %d through n%d of %d, and has written %d through %d",
			got, n.i+1, n.life, c.value, c.half)
	}
	c.after(c.between(50*time.Millisecond, 150*time.Millisecond), c.host)
}

// trouble repeatedly injects a fault into one node or link. Every fault is repaired before end.
func (c *splitBrainSim) trouble(end time.Duration) {
	if c.now > end-10*time.Second {
		return
	}
	n, d := c.nodes[c.r.IntN(len(c.nodes))], c.between(200*time.Millisecond, 8*time.Second)
	switch c.r.IntN(3) {
	case 0:
		if n.up {
			c.say("n%d is rebooted and down for %v", n.i+1, d)
			c.stop(n)
			c.after(d, func() { c.start(n) })
		}
	case 1:
		if n.up && !n.held {
			c.say("n%d and its clock are paused for %v", n.i+1, d)
			gen := n.gen
			n.held = true
			n.clk.hold(true)
			c.after(d, func() {
				if n.gen == gen {
					n.held = false
					n.clk.hold(false)
				}
			})
		}
	case 2:
		if o := c.nodes[c.r.IntN(len(c.nodes))]; o != n && !c.cut[[2]int{n.i, o.i}] {
			c.cut[[2]int{n.i, o.i}] = true
			c.after(d, func() { delete(c.cut, [2]int{n.i, o.i}) })
		}
	}
	c.after(c.between(time.Second, 10*time.Second), func() { c.trouble(end) })
}

// Halves runs the split-brain suite for one seed. n1 is partitioned from the other nodes, and an
// operator who believes them lost forces quorum on n1. Either all of the others return, or too few
// for a quorum. The network is then repaired, and finally the operator chooses a partition.
func Halves(seed uint64) Result {
	c := &splitBrainSim{world: newWorld(seed), lives: map[uint64]*life{1: {}}, newest: 1}
	nodes := 3 + c.r.IntN(3)
	for i := range nodes {
		clk := &clock{w: c.world, rate: 1 + (c.r.Float64()-0.5)*0.02, base: env.Boot(time.Hour)}
		clk.skew = c.between(-time.Minute, time.Minute)
		c.nodes = append(c.nodes, &splitBrainNode{i: i, life: 1, clk: clk})
		c.lives[1].voters = append(c.lives[1].voters, i)
	}
	x, rest := c.nodes[0], c.nodes[1:]
	for _, n := range c.nodes {
		c.start(n)
	}
	c.host()

	parted, met := 10*time.Second, c.between(40*time.Second, time.Minute)
	back := len(rest)
	switch c.r.IntN(3) {
	case 0:
		back = c.r.IntN(nodes/2 + 1) // no quorum
	case 1:
		met += forgets + time.Minute
	}
	off := met > forgets && c.chance(0.5) // the others are off when the network is repaired
	c.after(parted, func() {
		for _, n := range rest {
			c.cut[[2]int{0, n.i}], c.cut[[2]int{n.i, 0}] = true, true
			c.after(c.between(0, 2*time.Second), func() { c.stop(n) })
		}
		c.after(5*time.Second, func() { c.force(x) })
		for _, n := range rest[:back] {
			c.after(c.between(5*time.Second, 15*time.Second), func() { c.start(n) })
		}
	})
	c.after(met, func() {
		for _, n := range rest {
			if off && n.up {
				c.stop(n)
				c.after(c.between(10*time.Second, 15*time.Second), func() { c.start(n) })
			}
			c.after(c.between(0, 9*time.Second), func() { delete(c.cut, [2]int{0, n.i}); delete(c.cut, [2]int{n.i, 0}) })
		}
		c.loss = 0.05
		c.after(10*time.Second, func() { c.trouble(met + 90*time.Second) })
	})

	c.after(met+2*time.Minute, func() { c.choose(back > nodes/2) })
	c.after(met+3*time.Minute, func() { c.agreed(chosenPartitionWins) })
	c.run(met + 3*time.Minute)
	return Result{Seed: seed, Violation: c.broken, Invariant: c.which, Trace: c.trace, Seen: c.seen}
}

// choose simulates the operator, who checks the status and chooses one partition if nodes have
// stopped because of a split brain.
func (c *splitBrainSim) choose(both bool) {
	var apart []*splitBrainNode
	for _, n := range c.nodes {
		if n.up && n.other != 0 {
			apart = append(apart, n)
		}
	}
	c.hold(suspendsOnSplitBrain, both ||
		len(apart) == 0, "n%d has stopped, and there was no other partition with a quorum", len(apart))
	if len(apart) > 0 {
		c.force(apart[c.r.IntN(len(apart))])
		for _, n := range c.nodes {
			c.start(n)
		}
		c.half, c.reach = c.newest+1, c.now
		return
	}
	c.agreed(suspendsOnSplitBrain)
}

// agreed checks that every running node serves the newest incarnation.
func (c *splitBrainSim) agreed(name string) {
	for _, n := range c.nodes {
		c.hold(name, !n.up || n.life == c.newest && n.serves(),
			"n%d is of %d (apart from %d, serves: %v), the newest is %d", n.i+1, n.life, n.other, n.serves(), c.newest)
	}
}
