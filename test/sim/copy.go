package sim

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// copied boots a clone of n's disk, which requests admission as n until it is switched off after d.
// The clone does nothing else, because any damage comes from nodes that accept its claim.
func (n *node) copied(d time.Duration) {
	c := n.c
	n.doubled = true
	boot, end := fmt.Sprintf("copy-%d-%d", n.i+1, c.seq), c.now+d
	var ask func()
	ask = func() {
		if c.now >= end {
			return
		}
		if c.lead >= 0 {
			if p := c.nodes[c.lead]; p != n && p.control && p.up && !p.held {
				p.admit(n, -1, boot, false, 0)
			}
		}
		c.after(c.between(100*time.Millisecond, 500*time.Millisecond), ask)
	}
	ask()
}

// double reports whether a kernel that requests admission as rec's node must wait, or is refused
// permanently, because two machines may be running under that name (SAFETY §3).
func (p *node) double(rec *members.Record, boot string) bool {
	var history []fencing.Record
	p.state.Read(func(v machines.View) { history, _ = v.Fencing.History(0, 0) })
	if fencing.CountedGone(history, rec.Name, boot) && !mutation.Off(mutation.GoneStaysGone) {
		return true
	}
	return boot != rec.BootID && (p.reigns != p.c.term || !p.table.Gone(memberOf(rec), 0, p.clk.Now()))
}
