package replica

import (
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/volume/budget"
)

// A resync loads two disks, so it needs a place in the budgets of both. The primary first queues it at the
// replica that is out of sync, and then on its own disk. It uses the smaller of the two windows. A replica
// that waits already receives the writes of hosts, so nothing is added to what it is missing.

// resyncSource is the state of a primary's resync in the two budgets. It is zero while there is no resync.
type resyncSource struct {
	to     *stream
	asked  budget.Demand  // the last demand that was sent on the stream
	remote int64          // the window that the other replica allows
	local  *budget.Resync // nil until the other replica has admitted the resync
	window int64
}

// waits reports whether the resync of the replica on node is waiting for a place.
func (s *resyncSource) waits(node string) bool {
	return s.to != nil && s.to.peer == node && s.window == 0
}

// resyncDestination is the state of the resync of this replica. It is zero while there is none.
type resyncDestination struct {
	from     *stream
	place    *budget.Resync
	admitted int64 // the last window that was sent on the stream, or -1
}

// resyncChanged reports whether a resync has begun or ended since the last call of admit. The caller holds mu.
func (v *Volume) resyncChanged() bool {
	node, _ := v.mu.m.Resync()
	if node == "" {
		return v.mu.source.to != nil
	}
	return v.mu.source.to != v.mu.streams[node]
}

// admit brings both budgets up to date, and applies their windows. The caller holds mu, and calls pump next.
func (v *Volume) admit(now env.Boot) {
	v.admitOutgoing(now)
	switch d := &v.mu.destination; {
	case d.from == nil:
	case v.mu.streams[d.from.peer] != d.from:
		d.close()
	case d.place.Window() != d.admitted:
		d.admitted = d.place.Window()
		v.send(d.from, &core.Send{Msg: core.Message{Type: core.MsgAdmit, Len: d.admitted}})
	}
}

func (v *Volume) admitOutgoing(now env.Boot) {
	node, left := v.mu.m.Resync()
	s, to := &v.mu.source, v.mu.streams[node]
	if s.to == nil && to == nil {
		return
	}
	before, demand := s.window, budget.Demand{Redundancy: v.mu.m.Redundancy(), Left: left}
	if s.to != to {
		v.queueAt(s, budget.Demand{})
		s.local.Close()
		*s = resyncSource{to: to}
	}
	v.queueAt(s, demand)
	switch {
	case to == nil || to.admits && s.remote == 0:
		s.local.Close()
		s.local, s.window = nil, 0
	case s.local == nil:
		s.local = v.o.Budget.Queue(budget.Outgoing, demand, v.wakeForBudget)
		fallthrough
	default:
		s.local.Update(demand)
		s.window = s.local.Window()
		if to.admits {
			s.window = min(s.window, s.remote)
		}
	}
	if s.window != before {
		v.mu.m.SetResync(s.window, now)
	}
}

// queueAt sends a changed demand to the destination of a resync.
func (v *Volume) queueAt(s *resyncSource, d budget.Demand) {
	if s.to != nil && s.to.admits && d != s.asked {
		s.asked = d
		v.send(s.to, &core.Send{Msg: core.Message{Type: core.MsgQueue, Off: int64(d.Redundancy), Len: d.Left}})
	}
}

// receiveAdmission handles a message about the budget, and reports whether msg is one. The caller holds mu.
func (v *Volume) receiveAdmission(from *stream, msg *core.Message) bool {
	switch d, demand := &v.mu.destination, (budget.Demand{Redundancy: int(msg.Off), Left: msg.Len}); {
	case msg.Type == core.MsgAdmit:
		if v.mu.source.to == from {
			v.mu.source.remote = msg.Len
			v.wakeForBudget()
		}
	case msg.Type != core.MsgQueue:
		return false
	case d.from == from:
		d.place.Update(demand)
		if demand.Left == 0 {
			d.close()
		}
	case demand.Left > 0 && !v.mu.closing:
		d.close() // of a former primary
		*d = resyncDestination{from: from, place: v.o.Budget.Queue(budget.Incoming, demand, v.wakeForBudget), admitted: -1}
		v.wakeForBudget()
	}
	return true
}

func (d *resyncDestination) close() {
	d.place.Close()
	*d = resyncDestination{}
}

// wakeForBudget causes a call of admit. It does not block.
func (v *Volume) wakeForBudget() { notify(v.budgeted) }

// leaveBudget gives up the places of a replica that is closed. The caller holds mu.
func (v *Volume) leaveBudget() {
	v.mu.destination.close()
	v.mu.source.local.Close()
	v.mu.source = resyncSource{}
}
