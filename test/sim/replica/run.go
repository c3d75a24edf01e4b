package replica

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Options configures a run. The seed determines everything else.
type Options struct {
	Seed        uint64
	Nodes       int
	Confirm     bool          // reads are confirmed (SAFETY §1.16)
	Pauses      bool          // hypervisors pause nodes, including their clocks; needs Confirm
	Power       bool          // nodes lose power
	LostAnswers float64       // probability that the response to a CAS is lost
	Calm        bool          // few faults, of the kinds that need time to do harm
	Mean        float64       // probability that a fault is injected at the worst moment
	Think       time.Duration // maximum time between two operations of a client
	Faults      time.Duration // duration of the fault phase
	Extents     int64         // volume size in extents; the volume ends inside a chunk
	Active      int           // target size of the activity log
	MaxActive   int           // size of the activity log at which writes wait; 0 = the default
	Copied      int           // ranges resynced before their dirty bits are cleared
	Slot        int           // maximum extents allowed in a primary's activity log
	Sums        bool          // disks have checksums
	Rot         bool          // blocks are silently corrupted
	Adopt       bool          // after a crash, checksums accept damage in regions being written
	Dying       bool          // disks fail
	Old         bool          // nodes are rolled back to a snapshot
	Forced      bool          // all nodes lose power, one stays down, and an operator abandons it
	Together    bool          // a disk fails, and the other nodes immediately lose power
	Late        bool          // flushes hang, then fail and lose their data
	Rejoin      bool          // a disk is rolled back right after another replica has rejoined
	Stops       bool          // workers shut down cleanly
	Snapshots   bool          // snapshots of the volume are taken
	Referee     bool          // the leader refuses the changes of a replica that is cut off
	Unplug      bool          // the only fault is the loss of replication links
	Slow        bool          // one disk stays slow, and workers have different leases
	ScaledLog   bool          // workers have activity logs of different sizes, with scaled extents
	Committers  int           // number of clients that follow each write with a flush
	MinInSync   int           // the volume's minimum number of in-sync replicas
	Breaks      float64       // probability of interrupting a resync, per range compared
	Format      uint32        // the active cluster format
	Loud        bool
	Watch       int64 // a block whose writes are all logged
}

// Result is the outcome of a run.
type Result struct {
	Seed               uint64
	Broken             string
	Trace              []string
	Seen               map[string]int
	Acked, Reads, Lost int
	Epochs             uint64
	Eras               int
}

// Shape returns the options for a seed. SIM_WITH=adopt adds a fault whose safety rule is not yet
// complete, and SIM_SNAPSHOTS=0 turns snapshots off.
func Shape(seed uint64) Options {
	o := Options{Seed: seed, Nodes: 3, Confirm: seed%2 == 0, Pauses: seed%4 == 0, Power: seed%3 != 0, LostAnswers: 0.1,
		Mean: 0.1, Think: 150 * time.Millisecond, Faults: 12 * time.Second}
	switch seed % 8 {
	case 3:
		o.Nodes = 2
	case 6:
		o.Nodes = 4
	}
	if seed%8 > 3 {
		o.Calm, o.Mean = true, 0.3
		o.Pauses = o.Confirm
	}
	if seed%5 == 1 {
		o.LostAnswers = 0.5
	}
	o.Extents, o.Active, o.Copied, o.Slot, o.Breaks = 3, 2, 64, 1<<20, 0.01
	r := rand.New(rand.NewPCG(seed, 0xD15C))
	o.Sums, o.Rot, o.Dying = r.IntN(3) > 0, r.IntN(2) == 0, r.IntN(3) == 0
	if r.IntN(4) == 0 {
		o.Extents, o.Active, o.Slot = 72, 1, 64
	}
	if seed%4 > 0 {
		o.Copied, o.Breaks = 1+r.IntN(8), 0.02
	}
	o.Old = r.IntN(4) == 0
	o.Format = core.FormatWithHoles - uint32(r.IntN(4)/3)
	o.Snapshots = o.Format >= core.FormatWithSnapshots && os.Getenv("SIM_SNAPSHOTS") != "0"
	o.Adopt = os.Getenv("SIM_WITH") == "adopt"
	if os.Getenv("SIM_WITH") == "forced" {
		o.force()
	}
	if os.Getenv("SIM_WITH") == "together" {
		o.pair()
	}
	if os.Getenv("SIM_WITH") == "rejoin" {
		o.rejoin()
	}
	if os.Getenv("SIM_WITH") == "late" {
		o.delay()
	}
	if os.Getenv("SIM_WITH") == "slow" {
		o.slowDown()
	}
	if os.Getenv("SIM_WITH") == "stops" {
		o.stops()
	}
	if os.Getenv("SIM_WITH") == "unplug" {
		o.unplug()
	}
	if os.Getenv("SIM_WITH") == "minimum" {
		o.requireMinimum()
	}
	if os.Getenv("SIM_WITH") == "commits" {
		o.commit()
	}
	if os.Getenv("SIM_WITH") == "scaled" {
		o.scaleLog()
	}
	return o
}

// Run runs one seed.
func Run(o Options) Result {
	c := &cluster{o: o, cut: map[[2]int]bool{}, taken: map[uint64]bool{}, stop: o.Faults + 14*time.Second}
	if o.Dying || o.Late {
		c.stop += 18 * time.Second // a replica whose disk failed is not retried for a while
	}
	if o.Slow {
		c.stop += slowRecovery
	}
	c.world = world{r: rand.New(rand.NewPCG(o.Seed, 0xB10C)), loud: o.Loud, seen: map[string]int{}}
	c.hist.c, c.hist.ends, c.hist.busy = c, map[*op]time.Duration{}, map[int]int{}
	// A few hot blocks, some of which share a chunk or an extent, and the last block.
	c.hist.blocks = []int64{0, 1, 2, 17, 18, 1023, 1024, 1100, 2047, 2048, c.size()/block - 1}
	// Many blocks that are rarely written, so that a lost write there is not hidden by a later one.
	for i := range int64(24) {
		c.hist.blocks = append(c.hist.blocks, 40+i*112)
	}
	for e := int64(3); e < o.Extents-1; e++ {
		c.hist.blocks = append(c.hist.blocks, e*core.ExtentSize/block+c.r.Int64N(core.ExtentSize/block))
	}
	slices.Sort(c.hist.blocks)
	c.log = raftState{c: c, ages: map[string]uint64{}, alive: map[string]string{}, asked: map[string]time.Duration{},
		since: map[string]time.Duration{}}
	cfg := core.Config{UUID: "v", Size: c.size(), BlockSize: 4096, Epoch: 1, Lineage: "l1", MinInSync: o.MinInSync}
	for i := range o.Nodes {
		n := &node{c: c, i: i, name: fmt.Sprintf("n%d", i), disk: newDisk(c.size(), &o), on: true, raft: true, boots: 1,
			forgot: map[int64]time.Duration{}, written: map[uint64]bool{}}
		n.clock = clock{w: &c.world, rate: 1 + 0.02*(2*c.r.Float64()-1), base: env.Boot(time.Hour)}
		c.nodes = append(c.nodes, n)
		cfg.ISR = append(cfg.ISR, n.name)
	}
	cfg.Primary = "n0"
	c.log.rec = cfg
	for _, n := range c.nodes {
		n.start()
	}
	for i := range 4 {
		c.client(i)
	}
	if o.Committers > 0 {
		c.commitLoop()
	}
	c.compareLoop()
	if o.Unplug {
		c.unplugLinks()
	} else {
		c.faults()
	}
	if o.Snapshots {
		c.snapshotLoop()
	}
	if o.Rejoin {
		c.oldDisks()
	}
	if o.Old {
		c.oldDisk()
	}
	if o.Forced {
		c.forceLoop()
	}
	if o.Together {
		c.doubleFault()
	}
	if o.Late {
		c.lateFlushes()
	}
	if o.Stops {
		c.cleanStops()
	}
	c.run(o.Faults)
	if c.broken == "" {
		c.heal()
		c.run(c.stop)
	}
	if c.broken == "" {
		c.checkLiveness()
		c.verify(0)
		c.run(c.stop + 4*time.Second)
	}
	if c.broken == "" {
		c.checkAllAnswered(c.now)
		c.checkEqual()
		c.checkSnapshots()
	}
	if c.broken == "" {
		c.linearizable()
	}
	return Result{Seed: o.Seed, Broken: c.broken, Trace: c.trace, Seen: c.seen, Acked: c.hist.acked,
		Reads: c.hist.reads, Lost: c.hist.lost, Epochs: c.log.rec.Epoch, Eras: c.hist.era}
}

// size returns the initial size of the volume.
func (c *cluster) size() int64 { return c.o.Extents*core.ExtentSize - 7*core.SumSize }

// faults injects faults one after another. Their effects may overlap.
func (c *cluster) faults() {
	gap := c.between(50*time.Millisecond, 1500*time.Millisecond)
	if c.o.Calm {
		gap = c.between(time.Second, 5*time.Second)
	}
	c.after(gap, func() {
		switch {
		case c.now >= c.o.Faults:
			return
		case c.o.Calm:
			c.injectTargetedFault()
		default:
			c.fault()
		}
		c.faults()
	})
}

func (c *cluster) fault() {
	n := c.nodes[c.r.IntN(len(c.nodes))]
	if c.chance(0.4) {
		n = c.find(c.log.rec.Primary) // it has the most to lose
	}
	for_ := c.between(50*time.Millisecond, 4*time.Second)
	if c.chance(0.3) {
		for_ = c.between(10*time.Millisecond, 300*time.Millisecond)
	}
	if p := c.find(c.log.rec.Primary).proc; c.o.Extents > int64(c.o.Slot) && p != nil &&
		p.m.Role() == core.Serving && c.chance(0.1) {
		c.writeAllExtents(p)
	}
	if c.chance(0.2) && c.damage(n, for_) {
		return
	}
	switch c.r.IntN(16) {
	case 15:
		all := c.chance(0.4)
		for _, m := range c.nodes {
			if d := m.disk; (m == n || all) && !d.full {
				lasts := []time.Duration{5 * time.Millisecond, for_, c.o.Faults}[c.r.IntN(3)]
				c.logf("the disk of %s is full for %v", m.name, lasts)
				d.full = true
				c.after(lasts, func() { d.full = false })
			}
		}
	case 14:
		c.replace(n)
	case 13:
		if r := &c.log.rec; r.Want == 0 && r.Size < c.size()+2*core.ExtentSize {
			c.log.operator(func(r *core.Config) { r.Want = r.Size + core.ExtentSize })
		}
	case 12:
		p := c.find(c.log.rec.Primary)
		if p.proc != nil && p.proc.conns[n.i] != nil {
			c.logf("the connection from %s to %s is closed", p.name, n.name)
			p.proc.conns[n.i].close(p.proc)
		}
	case 0, 1:
		n.kill()
		c.after(for_, n.start)
	case 2:
		if c.o.Power {
			n.powerOff()
			c.after(for_+time.Second, n.powerOn)
		}
	case 3:
		if c.o.Power && c.chance(0.3) {
			for _, n := range c.nodes {
				if n.on {
					n.powerOff()
				}
				c.after(c.between(100*time.Millisecond, 2*time.Second), n.powerOn)
			}
		}
	case 4, 5:
		m := c.nodes[c.r.IntN(len(c.nodes))]
		both := c.chance(0.6)
		c.logf("link %s to %s is cut for %v, both ways: %v", n.name, m.name, for_, both)
		c.cut[[2]int{n.i, m.i}] = true
		if both {
			c.cut[[2]int{m.i, n.i}] = true
		}
		c.after(for_, func() { delete(c.cut, [2]int{n.i, m.i}); delete(c.cut, [2]int{m.i, n.i}) })
	case 6:
		c.logf("%s is isolated for %v", n.name, for_)
		raft := c.chance(0.5)
		for _, m := range c.nodes {
			c.cut[[2]int{n.i, m.i}], c.cut[[2]int{m.i, n.i}] = true, true
		}
		n.raft = n.raft && raft
		c.after(for_, func() {
			for _, m := range c.nodes {
				delete(c.cut, [2]int{n.i, m.i})
				delete(c.cut, [2]int{m.i, n.i})
			}
			c.joinRaft(n)
		})
	case 7:
		if p := c.find(c.log.rec.Primary); c.chance(0.5) && p != n {
			c.partialPartition(p, n, for_)
			return
		}
		c.logf("%s cannot reach the Raft log for %v", n.name, for_)
		n.raft = false
		c.resign(n, for_)
		c.after(for_, func() { c.joinRaft(n) })
	case 8, 9:
		c.pauseNode(n, for_, c.o.Pauses && c.chance(0.7))
	case 10:
		c.hang(n, for_)
	case 11:
		if c.chance(0.5) {
			c.slow = c.between(time.Millisecond, 300*time.Millisecond)
			c.after(for_, func() { c.slow = 0 })
			return
		}
		to := c.nodes[c.r.IntN(len(c.nodes))].name
		c.log.operator(func(r *core.Config) { r.Preferred = to })
	}
}

// damage injects a disk fault if this run has that kind enabled, and reports whether it did.
func (c *cluster) damage(n *node, for_ time.Duration) bool {
	switch k := c.r.IntN(7); {
	case k == 6:
		c.injectReadErrors(n)
	case k < 2 && c.o.Rot:
		c.corruptBlocks(n)
	case k == 2 && c.o.Rot:
		c.logf("the replicas are verified")
		c.verify(0)
	case k == 3 && c.o.Dying:
		c.failDisk(n, for_)
	case k == 4 && c.o.Old:
		n.takeSnapshot()
	case k == 5 && c.o.Old:
		c.rollBackDisk(n, for_)
	default:
		return false
	}
	return true
}

// replace removes a node's replica and creates a new one, as an operator does for a broken disk.
func (c *cluster) replace(n *node) {
	r := &c.log.rec
	if n.name == r.Primary || len(r.ISR) == 1 && r.InSync(n.name) || r.Other(n.name) == nil && !r.InSync(n.name) {
		return
	}
	if slices.ContainsFunc(c.nodes, func(m *node) bool { return m.back || m.lacks }) {
		return // n may be the only replica that has all writes
	}
	c.log.operator(func(r *core.Config) {
		r.ISR = slices.DeleteFunc(r.ISR, func(m string) bool { return m == n.name })
		r.Others = slices.DeleteFunc(r.Others, func(o core.Other) bool { return o.Node == n.name })
		if r.Preferred == n.name {
			r.Preferred = ""
		}
	})
	c.after(c.between(0, time.Second), func() {
		n.kill()
		n.erased = true
		c.after(c.between(10*time.Millisecond, time.Second), func() {
			n.erased, n.disk, n.part = false, newDisk(c.log.rec.Size, &c.o), metaFile{}
			n.image, n.undo = nil, nil
			c.log.operator(func(r *core.Config) {
				r.Others = append(r.Others, core.Other{Node: n.name, State: core.NewCopy, Since: r.Epoch + 1})
			})
			n.start()
		})
	})
}

// injectTargetedFault injects a targeted fault that lasts long enough for other replicas to react.
// It finds bugs that need several seconds of partial failure.
func (c *cluster) injectTargetedFault() {
	p := c.find(c.log.rec.Primary)
	n := c.nodes[c.r.IntN(len(c.nodes))]
	for_ := c.between(2500*time.Millisecond, 5*time.Second)
	switch c.r.IntN(4) {
	case 0:
		if n != p {
			c.partialPartition(p, n, for_)
		}
	case 1:
		c.pauseNode(p, for_, c.o.Pauses)
	case 2:
		c.hang(n, for_)
	case 3:
		c.fault()
	}
}

// partialPartition disconnects the primary from one replica and from the Raft log, but not from the
// others.
func (c *cluster) partialPartition(p, n *node, for_ time.Duration) {
	c.logf("%s reaches neither %s nor the Raft log for %v", p.name, n.name, for_)
	c.cut[[2]int{n.i, p.i}], c.cut[[2]int{p.i, n.i}], p.raft = true, true, false
	c.after(for_, func() {
		delete(c.cut, [2]int{n.i, p.i})
		delete(c.cut, [2]int{p.i, n.i})
		c.joinRaft(p)
	})
	if c.chance(0.4) {
		c.after(c.between(0, 500*time.Millisecond), func() {
			if c.now < c.o.Faults {
				n.kill()
				c.after(c.between(10*time.Millisecond, 300*time.Millisecond), n.start)
			}
		})
	}
}

// pauseNode pauses a worker or, if vm is set, its whole node including the clock.
func (c *cluster) pauseNode(n *node, for_ time.Duration, vm bool) {
	p := n.proc
	if p == nil || p.stopped {
		return
	}
	c.logf("%s is paused for %v; clock also paused: %v", p.inc, for_, vm)
	p.stopped = true
	if vm {
		n.clock.hold(true)
	}
	c.after(for_, func() {
		if vm && n.clock.held {
			n.clock.hold(false)
		}
		if !p.dead {
			c.logf("%s resumes", p.inc)
			p.resume()
			if p.m.Role() == core.Serving {
				for i := range 4 {
					c.issue(i, p, opConstraints{}) // clients on this path are the first to notice that it is back
				}
			}
		}
	})
}

// hang makes a disk slow, so that its pending I/O outlives the stream or the primary that sent it.
func (c *cluster) hang(n *node, for_ time.Duration) {
	c.logf("the disk of %s is slow for %v", n.name, for_)
	n.slow = c.between(10*time.Millisecond, 2*time.Second)
	c.after(for_, func() { n.slow = 0 })
	p := c.find(c.log.rec.Primary)
	if p == n || p.proc == nil || !c.chance(0.7) {
		return
	}
	q, k, kill := p.proc, p.proc.conns[n.i], c.chance(0.5)
	c.after(c.between(10*time.Millisecond, time.Second), func() {
		n.slow = min(n.slow, 100*time.Millisecond) // later I/O overtakes it
		switch {
		case q.dead || c.now >= c.o.Faults:
		case kill:
			p.kill()
			c.after(for_, p.start)
		case k != nil:
			c.logf("the connection from %s to %s is closed", p.name, n.name)
			k.close(q)
		}
	})
}

func (c *cluster) joinRaft(n *node) {
	if !n.raft {
		n.raft = true
		c.log.deliverState(n)
	}
}

// heal ends every fault.
func (c *cluster) heal() {
	c.logf("all faults end")
	began := c.now
	clear(c.cut)
	c.slow = 0
	for _, n := range c.nodes {
		n.slow, n.disk.dying, n.disk.late, n.disk.full, n.disk.flaky = 0, nil, nil, false, 0
		n.unplugged, n.narrow = false, false
		c.joinRaft(n)
		if n.clock.held {
			n.clock.hold(false)
		}
		if n.proc != nil && n.proc.stopped {
			n.proc.resume()
		}
		n.powerOn()
		n.start()
	}
	c.after(8*time.Second, func() { c.checkAllAnswered(began) })
	if !c.o.Dying && !c.o.Late {
		return
	}
	c.after(14*time.Second, func() {
		serving, why := c.serving()
		c.check("no process needs a restart", serving == 1, "%d replicas are serving 14 s after the last fault: %v",
			serving, why)
		for _, n := range c.nodes {
			if n.failed { // it has marked its replica as failed
				n.kill()
				n.start()
			}
		}
	})
}

// checkLiveness checks that, some time after the last fault, one replica serves and all are in
// sync.
func (c *cluster) checkLiveness() {
	serving, why := c.serving()
	c.check("one replica serves", serving == 1, "%d replicas are serving 14 s after the last fault: %v", serving, why)
	c.check("all replicas are in sync again", len(c.log.rec.ISR) == len(c.nodes),
		"only %v are in sync 14 s after the last fault: %v", c.log.rec.ISR, why)
}

// serving returns the number of serving replicas and the status of each replica.
func (c *cluster) serving() (n int, why []string) {
	for _, x := range c.nodes {
		s := x.proc.m.State()
		if s.Role == core.Serving {
			n++
		}
		why = append(why, fmt.Sprintf("%s: %s %s", x.name, s.Role, s.Why))
		c.logf("%s %s", x.name, x.proc.m.Debug())
	}
	return n, why
}

// checkEqual checks that all in-sync replicas are identical after the writes have stopped and a
// verification has run. All detectable damage must have been repaired.
func (c *cluster) checkEqual() {
	p := c.find(c.log.rec.Primary)
	for _, b := range c.hist.blocks {
		good := map[uint64]int{}
		for _, n := range c.nodes {
			if v := n.disk.now[b]; !c.isCorrupt(v) {
				good[v]++
			}
		}
		for _, n := range c.nodes {
			if !c.o.Sums && 2*good[n.disk.now[b]] <= len(c.nodes) {
				continue // the correct value cannot be determined
			}
			c.check("corruption is repaired", !n.disk.damaged(b), "block %d of %s is still damaged", b, n.name)
			c.check("replicas are equal", n.disk.now[b] == p.disk.now[b], "block %d: %s holds %d, the primary %s %d",
				b, n.name, n.disk.now[b], p.name, p.disk.now[b])
		}
	}
}

func (c *cluster) linearizable() {
	for _, n := range c.nodes {
		for _, id := range slices.Sorted(maps.Keys(n.proc.ops)) {
			c.hist.unknown(n.proc.ops[id])
		}
	}
	r := porcupine.CheckOperationsTimeout(model, c.hist.relevant(), 20*time.Second)
	c.check("linearizable", r != porcupine.Illegal, "the clients' history is not linearizable")
	c.check("linearizable: checked in time", r != porcupine.Unknown, "%d operations", len(c.hist.ops))
	if r == porcupine.Illegal {
		c.explain()
	}
}
