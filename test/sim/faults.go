package sim

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// Fault is a failure that starts at a given time and lasts for a given duration.
type Fault struct {
	At   time.Duration
	For  time.Duration
	Kind string
	Node int
	Peer int // other side of a partition; 0 means all nodes
}

func (f Fault) String() string {
	return fmt.Sprintf("%v %s n%d for %v (peer %d)", f.At, f.Kind, f.Node+1, f.For, f.Peer)
}

var kinds = []string{"control", "worker", "power", "stop", "cut", "cut", "asym", "stuck", "loss", "slow", "stall",
	"leave", "operator", "lag", "clusterd"}

// makeFaults generates a fault schedule from the seed.
func (c *cluster) makeFaults() (out []Fault) {
	ks := kinds
	if c.opt.Pauses {
		ks = append(append([]string{}, kinds...), "pause", "pause")
	}
	for at := c.between(2*time.Second, 6*time.Second); at < c.opt.For-20*time.Second; at += c.between(time.Second,
		15*time.Second) {
		out = append(out, Fault{At: at, For: c.between(200*time.Millisecond, 15*time.Second),
			Kind: ks[c.r.IntN(len(ks))], Node: c.r.IntN(len(c.nodes)), Peer: c.r.IntN(len(c.nodes))})
	}
	return out
}

func (c *cluster) inject(f Fault) {
	n := c.nodes[f.Node]
	c.say("fault %v", f)
	hurt := func(n *node) { n.hurt = max(n.hurt, c.now+f.For) }
	hurt(n)
	link := func(a, b int, down bool) {
		if down {
			c.cut[[2]int{a, b}] = true
		} else {
			delete(c.cut, [2]int{a, b})
		}
	}
	switch f.Kind {
	case "control": // kill -9 of control, and a restart
		if n.control {
			n.control = false
			n.gen++
			c.after(f.For, func() {
				if n.up && !n.control {
					n.startControl(c.r.IntN(n.applied + 1))
				}
			})
		}
	case "worker":
		if n.work {
			n.work = false
			n.workGen++
			c.after(f.For/10, func() {
				if n.up && !n.work {
					n.startWorker()
				}
			})
		}
	case "power":
		if n.up {
			n.power(true, 0)
			c.after(f.For, func() { n.power(false, int(c.seq)) })
		}
	case "stop": // SIGSTOP of all its processes; clocks keep running
		if n.up && !n.held {
			n.held = true
			c.after(f.For, n.release)
		}
	case "pause": // hypervisor pause, which also stops its clock
		if n.up && !n.held {
			n.held, n.paused = true, true
			n.clk.hold(true)
			c.after(f.For, func() {
				if n.clk.held {
					n.clk.hold(false)
					n.release()
				}
			})
		}
	case "cut":
		for j := range c.nodes {
			if j != f.Node && (f.Peer == 0 || j == f.Peer) {
				link(f.Node, j, true)
				link(j, f.Node, true)
				hurt(c.nodes[j])
				c.after(f.For, func() { link(f.Node, j, false); link(j, f.Node, false) })
			}
		}
	case "asym":
		for j := range c.nodes {
			if j != f.Node {
				link(f.Node, j, true)
				hurt(c.nodes[j])
				c.after(f.For, func() { link(f.Node, j, false) })
			}
		}
	case "stall": // the leader's own loop stalls while Raft keeps running
		if c.lead >= 0 && !c.nodes[c.lead].stalled {
			p := c.nodes[c.lead]
			hurt(p)
			c.everyoneHurt(f.For)
			p.stall(min(f.For, 5*time.Second))
		}
	case "lag": // leases are renewed, but no log entries arrive
		n.lags = c.now + f.For
	case "clusterd": // kill all its processes at once
		if n.control && n.work {
			n.control, n.work = false, false
			n.gen++
			n.workGen++
			c.after(f.For/10, func() {
				if n.up && !n.control && !n.work {
					n.startControl(c.r.IntN(n.applied + 1))
					n.startWorker()
				}
			})
		}
	case "leave":
		n.leave(f.For)
	case "copy": // only when a test requests it
		n.copied(f.For)
	case "scrap": // only when a test requests it
		n.scrap(f.For)
	case "operator":
		n.handReset(f.For)
	case "stuck":
		c.stuck[f.Node] = true
		c.after(f.For, func() { delete(c.stuck, f.Node) })
	case "loss":
		c.loss = 0.3
		c.everyoneHurt(f.For)
		c.after(f.For, func() { c.loss = 0 })
	case "slow":
		c.slow = c.between(10*time.Millisecond, 3*time.Second)
		c.everyoneHurt(f.For)
		c.after(f.For, func() { c.slow = 0 })
	}
}

// stall suspends the leader's loop while its Raft voter keeps running. Renewals that arrive
// meanwhile are read shortly after the stall, but only after the loop has checked its clock.
func (p *node) stall(d time.Duration) {
	c, gen := p.c, p.gen
	p.stalled = true
	c.after(d, func() {
		if p.gen != gen {
			return
		}
		p.stalled = false
		c.after(c.between(60*time.Millisecond, 200*time.Millisecond), func() {
			if p.gen != gen {
				return
			}
			in := p.backlog
			p.backlog, p.unread = nil, nil
			for _, f := range in {
				f()
			}
		})
	})
}

// leave makes a node without volumes leave the cluster cleanly and then rejoin under the same name.
func (n *node) leave(d time.Duration) {
	c := n.c
	if n.i < c.opt.Targets || n.i == c.lead || n.out || !n.up || !n.control || len(c.voters()) < 3 {
		return
	}
	gen, boot := n.gen, n.boot
	n.quiet, n.leaves = true, true
	n.hostGen++
	var step func()
	step = func() {
		if n.gen != gen || !n.up || n.out {
			n.leaves = n.out
			return
		}
		var r members.Record
		var known bool
		p := n
		if c.lead >= 0 {
			p = c.nodes[c.lead]
		}
		p.state.Read(func(v machines.View) { r, known = v.Members.Get(n.name) })
		switch {
		case p == n || n.held || !c.linked(p.i, n.i) || !p.control || p.held:
		case known && r.BootID != boot || r.Status == members.Evicted || r.Status == members.Fenced:
			n.leaves = false // it was evicted while leaving
			return
		case r.Active():
			p.propose(members.Leave{Node: n.name, Incarnation: r.Incarnation, Done: r.Status == members.Leaving})
		case r.Status == members.Left:
			p.propose(members.Remove{Node: n.name})
		case !known && p.applied == len(c.log):
			n.out, n.control, n.work = true, false, false
			n.gen++
			n.workGen++
			c.say("%s has left", n.name)
			c.after(d, n.joinAgain)
			return
		}
		c.after(c.between(50*time.Millisecond, 200*time.Millisecond), step)
	}
	step()
}

// scrap permanently kills a node without volumes. The node is removed from the cluster as soon as
// it is fenced, and d later another machine joins under its name.
func (n *node) scrap(d time.Duration) {
	c := n.c
	if n.i < c.opt.Targets || n.out || !n.up {
		return
	}
	n.power(true, 0)
	var step func()
	step = func() {
		if c.lead >= 0 {
			p := c.nodes[c.lead]
			var r members.Record
			var known bool
			p.state.Read(func(v machines.View) { r, known = v.Members.Get(n.name) })
			switch {
			case known && r.Status == members.Fenced:
				p.propose(members.Remove{Node: n.name})
			case !known && p.applied == len(c.log):
				c.say("%s is removed", n.name)
				n.out = true
				c.after(d, func() {
					n.up, n.boot = true, fmt.Sprintf("boot-%d-%d", n.i+1, c.seq)
					n.joinAgain()
				})
				return
			}
		}
		c.after(c.between(50*time.Millisecond, 200*time.Millisecond), step)
	}
	step()
}

func (n *node) joinAgain() {
	c := n.c
	if c.lead < 0 || !c.quorate(c.lead) || !n.up {
		c.after(time.Second, n.joinAgain)
		return
	}
	p := c.nodes[c.lead]
	now := p.clk.Wall()
	id := fmt.Sprint("t", c.seq)
	c.commit(members.TokenCreate{Now: now, ID: id, SHA256: sum, Expires: now.Add(time.Hour), Uses: 1,
		Roles: members.Roles{Storage: true, Host: true, Voter: true}})
	res := c.commit(members.AddNode{Request: id, Now: now, Token: id, Proof: sum, Node: c.newNode(n.i)})
	r, ok := res.Value.(members.Record)
	if !ok {
		c.violation(leaveIsNoDeath, "%s cannot join again: %v", n.name, res.Err)
		return
	}
	c.must(members.Admit{Now: now, Node: n.name, From: r.Incarnation, BootID: n.boot})
	n.out, n.leaves, n.inc = false, false, r.Incarnation+1
	n.hurt = c.now + time.Second
	n.startControl(0)
	n.startWorker()
	n.startHost()
}

// handReset simulates an operator who resets a node with an open fence and confirms the fence d
// later. Sometimes the operator confirms a fence for a node that has none open.
func (n *node) handReset(d time.Duration) {
	c := n.c
	epoch := c.epoch
	if open := c.deaths[n.i]; len(open) > 0 && open[len(open)-1].open {
		epoch = open[len(open)-1].epoch
		if n.up && n.boot == open[len(open)-1].boot {
			n.power(true, 0)
			c.after(c.between(time.Second, 5*time.Second), func() { n.power(false, int(c.seq)) })
		}
	}
	c.after(d, func() {
		if c.lead < 0 {
			return
		}
		p := c.nodes[c.lead]
		word := fencing.Fenced{Now: p.clk.Wall(), Node: n.name, Epoch: epoch,
			Evidence: fencing.Evidence{Method: fencing.Manual, Operator: "op", Reason: "reset by hand"}}
		p.state.Read(func(v machines.View) { word.Evidence.Pending = drive.Pending(v, n.name) })
		p.propose(word)
	})
}

func (c *cluster) everyoneHurt(d time.Duration) {
	for _, n := range c.nodes {
		n.hurt = max(n.hurt, c.now+d)
	}
}

// calm is how long a node must have been free of faults, under a stable leader, for its eviction to
// count as a mistake. By then all earlier leases have expired and been renewed many times.
const calm = 3 * (ttl + ttl)

// lastHealthy reports whether neither the node nor the leader has been affected by a fault within
// calm.
func (n *node) lastHealthy(now time.Duration) bool {
	c := n.c
	if !n.control || !n.up || n.held || c.lead < 0 {
		return false
	}
	for _, x := range []*node{n, c.nodes[c.lead]} {
		if now < x.hurt+calm || now < calm {
			return false
		}
	}
	return c.chanceless()
}

// chanceless reports whether the leader has not changed within calm.
func (c *cluster) chanceless() bool { return c.now > c.ledSince+calm }

// Result is the outcome of a run.
type Result struct {
	Seed      uint64
	Violation string // "" if there was none
	Invariant string // the invariant that was violated
	Faults    []Fault
	Trace     []string
	Seen      map[string]int // number of checks of each invariant

	Writes, Landed, Fences, Evictions, Admissions, Attempts int
	Members                                                 int // members that hold a lease at the end
}

// Run runs the simulation for one seed.
func Run(o Options) Result {
	c := newCluster(o)
	fs := o.Faults
	if fs == nil {
		fs = c.makeFaults()
	}
	for _, f := range fs {
		c.after(f.At, func() { c.inject(f) })
	}
	c.run(o.For)
	if c.broken == "" {
		c.replay()
	}
	members := 0
	for _, n := range c.nodes {
		if n.up && n.control && c.member[n.i] == n.boot && n.lease > n.clk.Now() {
			members++
		}
	}
	return Result{Seed: o.Seed, Violation: c.broken, Invariant: c.which, Faults: fs, Trace: c.trace, Seen: c.seen,
		Members: members, Writes: c.writes, Landed: c.landed, Fences: c.fences, Evictions: c.evictions, Admissions: c.admissions,
		Attempts: c.attempts}
}

// Shrink removes faults from a failing run for as long as a violation remains.
func Shrink(o Options, r Result) Result {
	for changed := true; changed; {
		changed = false
		for i := range r.Faults {
			o.Faults = append(append([]Fault{}, r.Faults[:i]...), r.Faults[i+1:]...)
			if len(o.Faults) == 0 {
				o.Faults = []Fault{}
			}
			if n := Run(o); n.Violation != "" {
				r, changed = n, true
				break
			}
		}
	}
	return r
}
