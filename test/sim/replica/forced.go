package replica

import (
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/recovery"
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

// giveUp simulates the leader after the operator has confirmed that a node is off (node/feature/volumerecovery). It
// does nothing unless every running in-sync replica is suspended.
func (c *cluster) giveUp(away *node) {
	l := &c.log
	if away.on || !l.rec.InSync(away.name) {
		return // it is back, or no replica waits for it
	}
	if l.alive[away.name] != "" {
		l.alive[away.name] = ""
		l.changed()
	}
	a := recovery.Assess(&storage.Volume{State: storage.Ready, Config: l.rec}, func(name string) recovery.Node {
		return c.evidence(c.find(name), away)
	})
	x := a.States()
	if len(x.Waiting) == 0 || len(x.Waiting)+len(x.Dead) < len(l.rec.ISR) {
		return
	}
	primary, by := x.Waiting[c.r.IntN(len(x.Waiting))], "the leader"
	next, automatic := a.AfterPowerCut()
	if !automatic {
		next, by = a.WithoutLost(primary, x.Dead), "the operator"
	}
	for _, n := range x.Waiting {
		c.check("a running replica is never abandoned", next.InSync(n), "%s runs and is in sync; epoch %d has %v",
			n, next.Epoch, next.ISR)
	}
	c.logf("%s abandons %s: %+v", by, away.name, next)
	l.commit(next, "operator")
}

// evidence returns what the leader knows about n, while away is confirmed to be off.
func (c *cluster) evidence(n, away *node) recovery.Node {
	worker := c.log.alive[n.name]
	if worker == "" || n.proc == nil || n.proc.inc != worker {
		return recovery.Node{Dead: worker == "", Reset: n == away}
	}
	s := n.proc.m.State()
	return recovery.Node{Online: true, Report: &ipc.VolumeReport{Replica: &replica.State{Role: s.Role,
		Suspect: s.Suspect, Blank: s.Blank, Partial: s.Partial, Failed: s.Failed, Commit: s.Commit}}}
}
