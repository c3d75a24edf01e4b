package replica

import (
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// force configures a run in which an operator abandons replicas.
func (o *Options) force() { o.Forced, o.Power, o.Old, o.Nodes = true, true, false, max(o.Nodes, 3) }

// forceLoop repeatedly cuts the power of all nodes and keeps one of them down. An operator then
// follows the advice of the status command, declares that node dead, and abandons its replica.
func (c *cluster) forceLoop() {
	c.after(c.between(time.Second, 4*time.Second), func() {
		if c.now >= c.o.Faults-5*time.Second {
			return
		}
		c.logf("all nodes lose power")
		away := c.nodes[c.r.IntN(len(c.nodes))]
		for _, n := range c.nodes {
			if n.on {
				n.powerOff()
			}
			if n != away {
				c.after(c.between(100*time.Millisecond, time.Second), n.powerOn)
			}
		}
		c.after(c.between(time.Second, 3*time.Second), func() { c.giveUp(away) })
		c.forceLoop()
	})
}

// giveUp simulates the leader's handling of the operator's command (node/feature/volumes). It does
// nothing unless every running in-sync replica is suspended.
func (c *cluster) giveUp(away *node) {
	l := &c.log
	if away.on || !l.rec.InSync(away.name) {
		return // it is back, or no replica waits for it
	}
	if l.alive[away.name] != "" {
		l.alive[away.name] = ""
		l.changed()
	}
	var waiting []string
	for _, n := range c.nodes {
		switch {
		case !l.rec.InSync(n.name) || l.alive[n.name] == "":
		case n.proc == nil || n.proc.inc != l.alive[n.name] || n.proc.m.Role() != core.Suspended:
			return
		default:
			waiting = append(waiting, n.name)
		}
	}
	if len(waiting) == 0 {
		return
	}

	primary := waiting[c.r.IntN(len(waiting))]
	next := replica.GiveUp(&l.rec, primary, func(n string) bool { return l.alive[n] == "" })
	for _, n := range waiting {
		c.check("a running replica is never abandoned", next.InSync(n), "%s runs and is in sync; epoch %d has %v",
			n, next.Epoch, next.ISR)
	}
	c.logf("the operator abandons %s: %+v", away.name, next)
	l.commit(next, "operator")
}
