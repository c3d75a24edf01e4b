package sim

import (
	"errors"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	worker "github.com/blockhouse-san/blockhouse/node/worker/storage"
	"github.com/blockhouse-san/blockhouse/target"
)

// startWorker starts a storage worker. The gates and the guard are production code, and the target
// behind them is modeled as a list of writes.
func (n *node) startWorker() {
	n.work = true
	n.workGen++
	gen := n.workGen
	n.guard, n.view, n.stamp = ipc.Guard{}, nil, ipc.Stamp{}
	n.gate = worker.NewNodeGate(n.clk, orphan)
	old := n.vols
	n.vols, n.sess, n.acking, n.inbox = map[string]*volume{}, map[int]*session{}, map[string]uint64{}, nil
	n.cutsFor, n.victims, n.undone = nil, nil, nil
	if n.i < n.c.opt.Targets {
		v := &volume{id: volID(n.i), name: "v" + n.name[1:], gate: worker.NewVolumeGate(n.gate)}
		// Writes that a killed process had submitted to the kernel may still complete. The new
		// process waits for them before it makes any promise (SAFETY §1.9).
		if o := old[v.id]; o != nil {
			v.inflight = o.inflight
		}
		v.gate.SetRole(worker.Role{Access: worker.Serving})
		n.vols[v.id] = v
	}
	if n.control {
		if err := n.guard.Hello(n.ctl); err != nil {
			n.c.violation(epochsRise, "a new worker of %s refuses: %v", n.name, err)
		}
	}
	if len(n.vols) == 0 {
		return // without volumes, its gate is never used
	}
	var tick func()
	tick = func() {
		if n.workGen != gen || !n.up || !n.work {
			return
		}
		if !n.held {
			if n.gate.Tick() {
				clear(n.sess)
			}
			n.cutOff()
		}
		n.c.after(20*time.Millisecond, tick)
	}
	tick()
}

// deliver passes a network message to a target. A paused node finds the message in its sockets when
// it resumes.
func (n *node) deliver(f func()) {
	switch {
	case !n.up || !n.work:
	case n.held:
		if len(n.inbox) < 64 {
			n.inbox = append(n.inbox, f)
		}
	default:
		f()
	}
}

// release resumes a paused node.
func (n *node) release() {
	n.held = false
	in := n.inbox
	n.inbox = nil
	for _, f := range in {
		f()
	}
}

// tellWorker passes the control process's state to the worker.
func (n *node) tellWorker() {
	if !n.work {
		return
	}
	v := n.seen()
	if v.stamp == n.stamp || v.members.UUID == "" || n.guard.State(v.stamp) != nil {
		return
	}
	if n.view != nil {
		n.c.hold(epochsRise, !v.stamp.Before(n.stamp), "the worker of %s goes back from %v to %v", n.name, n.stamp, v.stamp)
	}
	n.view, n.stamp = v, v.stamp
	if r := v.members.Members[n.name]; r == nil || !r.Active() {
		n.gate.Shut()
		clear(n.sess)
	}
	n.cutOff()
}

// onLease extends the gate's lease, provided that the worker's state is as new as both the lease
// and the promises of this node's targets require.
func (n *node) onLease(s ipc.Stamp, end env.Boot) {
	if n.guard.Lease(s) != nil || !n.guard.Ready() || n.view == nil {
		return
	}
	for _, e := range n.disk {
		if n.view.members.Epoch < e {
			return
		}
	}
	r := n.view.members.Members[n.name]
	if r == nil || !r.Active() {
		return
	}
	if len(n.vols) > 0 {
		n.c.hold(epochsRise, n.stamp.Epoch >= n.acked,
			"the target of %s opens in epoch %d and has acked a cut in epoch %d", n.name, n.stamp.Epoch, n.acked)
		n.c.hold(gatesKnow, n.stamp.Epoch >= s.Epoch, "the target of %s opens in epoch %d under a lease of epoch %d",
			n.name, n.stamp.Epoch, s.Epoch)
	}
	if n.gate.Extend(end, r.Incarnation) {
		clear(n.sess)
	}
}

// cutOff performs target-level fencing as node/worker/storage does. It closes the sessions of evicted
// nodes, waits for their writes in flight, stores the promise and then sends the ack.
func (n *node) cutOff() {
	c := n.c
	if n.view == nil || len(n.vols) == 0 {
		return
	}
	suspend := false
	if n.cutsFor != n.view || len(n.undone) > 0 {
		n.cutsFor, n.victims, n.undone = n.view, worker.Victims(n.view.members, n.name, n.undone), nil
	}
	for _, r := range n.victims {
		if n.acking[r.Node] < r.Epoch {
			h := c.find(r.Node).i
			busy := false
			if !mutation.Off(mutation.TargetsCut) {
				delete(n.sess, h)
				for _, v := range n.vols {
					v.inflight = slices.DeleteFunc(v.inflight, func(j *job) bool { return j.done })
					busy = busy || slices.ContainsFunc(v.inflight, func(j *job) bool {
						return j.w.host == h && j.epoch < r.Epoch
					})
				}
			}
			if busy && !mutation.Off(mutation.CutDrainsFirst) {
				suspend = suspend || r.Closed
				n.undone = append(n.undone, r)
				continue
			}
			n.acking[r.Node] = r.Epoch
			if !mutation.Off(mutation.CutPromiseDurable) {
				n.disk[r.Node] = r.Epoch
			}
		}
		if n.control && c.lead >= 0 && n.unacked(r.Node) && c.chance(0.2) {
			ack := fencing.CutAck{Victim: r.Node, Epoch: r.Epoch, By: n.name, Incarnation: n.inc}
			for id := range n.vols {
				ack.Volumes = append(ack.Volumes, id)
			}
			p := c.nodes[c.lead]
			c.send(n.i, p.i, func() { p.propose(ack) })
		}
	}
	for _, v := range n.vols {
		v.gate.Suspend(suspend)
	}
}

// unacked reports whether the control process's state is still missing this node's ack for the
// victim.
func (n *node) unacked(victim string) bool {
	want := n.seen().wanted[victim]
	for id := range n.vols {
		if want[id] {
			return true
		}
	}
	return false
}

// startHost starts the kernel of a host. Its initiator logs in to every target and keeps writing,
// regardless of what happens to the daemons on the node.
func (n *node) startHost() {
	c := n.c
	n.hostGen++
	n.quiet = false
	gen := n.hostGen
	n.paths = make([]*path, c.opt.Targets)
	for i := range n.paths {
		n.paths[i] = &path{}
	}
	pause := 20 * time.Millisecond * time.Duration(1+len(c.nodes)/16)
	var step func()
	step = func() {
		if n.hostGen != gen || !n.up {
			return
		}
		if !n.held {
			i := c.r.IntN(c.opt.Targets)
			p := n.paths[i]
			if len(p.queued) < 16 {
				w := &write{host: n.i, boot: n.boot, born: c.born(n)}
				p.queued = append(p.queued, w)
				if p.s != nil {
					n.send(i, p, w)
				}
			}
			n.keep(i, p)
		}
		c.after(c.between(pause/4, 2*pause), step)
	}
	c.after(c.between(0, 50*time.Millisecond), step)
}

// keep maintains the initiator's session. It abandons the session if the target does not respond,
// and retries the login indefinitely.
func (n *node) keep(i int, p *path) {
	c := n.c
	if p.s != nil && len(p.queued) > 0 && c.now-p.heard > 3*time.Second {
		p.s = nil
	}
	if p.s != nil || c.now-p.asked < 500*time.Millisecond {
		return
	}
	p.asked = c.now
	t, gen, boot := c.nodes[i], n.hostGen, n.boot
	c.send(n.i, i, func() {
		t.deliver(func() {
			s := t.login(n, boot)
			if s == nil {
				return
			}
			c.send(i, n.i, func() {
				if n.hostGen != gen || t.sess[n.i] != s {
					return
				}
				p.s, p.heard = s, c.now
				for _, w := range p.queued {
					n.send(i, p, w)
				}
			})
		})
	})
}

// login handles an initiator's login on the target. It returns nil if the login is refused.
func (t *node) login(n *node, boot string) *session {
	if t.view == nil {
		return nil
	}
	r := t.view.members.Members[n.name]
	if r != nil && (r.Status == members.Evicted || r.Status == members.Fenced) && !mutation.Off(mutation.TargetsCut) {
		return nil
	}
	v := t.vols[volID(t.i)]
	in := v.gate.Incarnation()
	if t.gate.State() != "serving" || v.gate.Enter(in, target.OpLogin, v.gate.Now()) != nil {
		return nil
	}
	_ = v.gate.Leave(in, target.OpLogin, v.gate.Now())
	s := &session{boot: boot, inc: in}
	t.sess[n.i] = s
	return s
}

// send sends a write in the session of its path.
func (n *node) send(i int, p *path, w *write) {
	c, t, s, gen := n.c, n.c.nodes[i], p.s, n.hostGen
	answer := func(f func()) {
		c.send(i, n.i, func() {
			if n.hostGen == gen && p.s == s {
				p.heard = c.now
				f()
			}
		})
	}
	c.send(n.i, i, func() {
		t.deliver(func() {
			if t.view == nil || t.sess[n.i] != s {
				answer(func() { p.s = nil })
				return
			}
			v := t.vols[volID(i)]
			if err := v.gate.Enter(s.inc, target.OpWrite, v.gate.Now()); err != nil {
				if errors.Is(err, target.ErrReset) {
					delete(t.sess, n.i)
					answer(func() { p.s = nil })
					return
				}
				answer(func() { c.after(100*time.Millisecond, func() { n.again(i, p, s, w) }) })
				return
			}
			c.accepted(w, t, v)
			j := &job{w: w, epoch: t.view.members.Epoch}
			if len(v.inflight) > 64 {
				v.inflight = slices.DeleteFunc(v.inflight, func(j *job) bool { return j.done })
			}
			v.inflight = append(v.inflight, j)
			c.writes++
			c.after(c.diskTime(t), func() {
				if j.done {
					return // the node lost power first
				}
				j.done = true
				c.landed++
				c.executed(j, v)
				if v.gate.Leave(s.inc, target.OpWrite, v.gate.Now()) == nil {
					answer(func() { p.queued = slices.DeleteFunc(p.queued, func(q *write) bool { return q == w }) })
				}
			})
		})
	})
}

// again resends a write that the target's gate temporarily rejected, if the session is still alive.
func (n *node) again(i int, p *path, s *session, w *write) {
	if p.s == s && n.up && slices.Contains(p.queued, w) {
		n.send(i, p, w)
	}
}

// diskTime returns how long the backend takes for a write. It is much longer during a stuck-disk
// fault.
func (c *cluster) diskTime(t *node) time.Duration {
	if c.stuck[t.i] {
		return c.between(time.Second, 30*time.Second)
	}
	if c.chance(0.01) {
		return c.between(50*time.Millisecond, 2*time.Second)
	}
	return c.between(50*time.Microsecond, 5*time.Millisecond)
}
