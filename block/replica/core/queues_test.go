package core_test

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// forever is the service time of an Action that hangs.
const forever = time.Hour

// queuedDisks gives each replica of a lab a disk that performs one Action at a time.
type queuedDisks struct {
	*lab
	// service returns how long a disk needs for an Action. An Action that hangs does not block the others.
	service func(node string, a *core.Action) time.Duration
	busy    map[*node]env.Boot
	queued  map[queuedAction][2]env.Boot // start and end
	waiting []uint64                     // operations of the host without an answer
	blocks  int64                        // number of blocks that the host has written
}

type queuedAction struct {
	n  *node
	id uint64
}

func newQueuedDisks(l *lab, service func(node string, a *core.Action) time.Duration) *queuedDisks {
	d := &queuedDisks{lab: l, service: service, busy: map[*node]env.Boot{}, queued: map[queuedAction][2]env.Boot{}}
	l.useFormat(core.FormatWithLatencies)
	l.late = func(n *node, a *core.Action) bool {
		if a.Persist != nil {
			return false
		}
		s := d.service(n.name, a)
		end := max(l.now, d.busy[n]).Add(s)
		if s < forever {
			d.busy[n] = end
		}
		d.queued[queuedAction{n, a.ID}] = [2]env.Boot{l.now, end}
		return true
	}
	l.took = func(n *node, a *core.Action) time.Duration {
		span := d.queued[queuedAction{n, a.ID}]
		delete(d.queued, queuedAction{n, a.ID})
		return span[1].Sub(span[0])
	}
	return d
}

func (l *lab) useFormat(format uint32) {
	for _, n := range l.nodes {
		n.m.UseFormat(format)
	}
}

// run lets time pass while a host keeps depth operations from next in flight. Closed streams are
// opened again. It returns the number of operations that have completed.
func (d *queuedDisks) run(total time.Duration, depth int, next func() core.Op) (completed int) {
	d.t.Helper()
	for end := d.now.Add(total); d.now < end; d.pass(50 * time.Millisecond) {
		for _, n := range d.nodes {
			all := n.pending
			n.pending = nil
			for _, a := range all {
				if d.queued[queuedAction{n, a.ID}][1] <= d.now {
					d.do(n, a)
				} else {
					n.pending = append(n.pending, a)
				}
			}
			d.join(n)
		}
		d.waiting = slices.DeleteFunc(d.waiting, func(id uint64) bool {
			err, ended := d.ended[id]
			if err != nil {
				d.t.Fatalf("an operation failed: %v; the record: %+v", err, d.rec)
			}
			if ended {
				completed++
			}
			return ended
		})
		for len(d.waiting) < depth {
			d.waiting = append(d.waiting, d.submit(d.node(d.rec.Primary), next()))
		}
	}
	return completed
}

// nextWrite returns a write to the next block.
func (d *queuedDisks) nextWrite() core.Op {
	d.blocks++
	return put(d.blocks*4096%d.size, byte(d.blocks))
}

// nextCommit returns a write and a flush in turn.
func (d *queuedDisks) nextCommit() core.Op {
	if d.id%2 == 0 {
		return core.Op{Kind: core.Flush}
	}
	return d.nextWrite()
}

// slowDisks returns the nodes whose disks the replica on node reports as slow.
func (l *lab) slowDisks(node string) (out []string) {
	for _, d := range l.node(node).m.State().SlowDisks {
		out = append(out, d.Node)
	}
	return out
}

// expect checks the in-sync set and the primary's list of slow disks.
func (l *lab) expect(inSync int, slow ...string) {
	l.t.Helper()
	if got := l.slowDisks(l.rec.Primary); len(l.rec.ISR) != inSync || !slices.Equal(got, slow) {
		l.t.Fatalf("wrong outcome: in sync are %v and slow are %v, want %d replicas and %v: %s", l.rec.ISR, got, inSync, slow,
			l.node(l.rec.Primary).m.State().Why)
	}
}
