package multipath

import (
	"time"

	"github.com/blockhouse-san/blockhouse/scsi"
)

// Selector is the policy that picks a path within a path group for the next command.
type Selector uint8

// The selectors have the same names as in dm-multipath.
const (
	ServiceTime Selector = iota // fewest bytes in flight, relative to the path's throughput
	QueueLength                 // fewest calls in flight
	RoundRobin
)

// Failback determines when commands return to a higher-priority path group that has recovered.
// Commands in flight are never affected.
type Failback time.Duration

// Failback policies. A positive value means deferred failback after that duration.
const (
	FailbackImmediate Failback = 0
	FailbackManual    Failback = -1 // on FailbackNow, or when the current group is lost
)

// priority returns the path priority that multipathd's alua prioritizer would assign.
func priority(s scsi.AccessState, preferred bool) int {
	p := 0
	switch s {
	case scsi.AccessOptimized:
		return 50
	case scsi.AccessNonOptimized:
		p = 10
	case scsi.AccessStandby:
		p = 1
	}
	if preferred {
		p += 80
	}
	return p
}

// active reports whether a port in state s serves I/O.
func active(s scsi.AccessState) bool {
	return s == scsi.AccessOptimized || s == scsi.AccessNonOptimized
}

// chooser holds the state of path selection.
type chooser struct {
	group  int       // priority of the group in use, 0 = none yet
	better time.Time // when a better group became available
	turn   int
}

// pickLocked returns the path for a command of n bytes, or nil if no path is usable.
func (d *Device) pickLocked(n int64) *path {
	now := time.Now()
	c := &d.mu.chooser
	best, current := 0, false
	// Marginal paths are considered only if no other path is usable.
	for _, marginal := range []bool{false, true} {
		for _, p := range d.mu.paths {
			if p.usableLocked() && p.marginalLocked(now) == marginal {
				prio := priority(p.state, p.preferred)
				best = max(best, prio)
				current = current || prio == c.group
			}
		}
		if best == 0 {
			continue
		}
		if best <= c.group || !current {
			c.better = time.Time{}
			if !current {
				c.group = best
			}
		} else {
			if c.better.IsZero() {
				c.better = now
			}
			if f := d.o.Failback; f == FailbackImmediate || f > 0 && now.Sub(c.better) >= time.Duration(f) {
				c.group, c.better = best, time.Time{}
			}
		}
		return d.selectLocked(n, c.group, marginal, now)
	}
	return nil
}

func (d *Device) selectLocked(n int64, group int, marginal bool, now time.Time) (out *path) {
	c := &d.mu.chooser
	c.turn++
	var least float64
	for i := range d.mu.paths {
		p := d.mu.paths[(i+c.turn)%len(d.mu.paths)]
		if !p.usableLocked() || p.marginalLocked(now) != marginal || priority(p.state, p.preferred) != group {
			continue
		}
		var cost float64
		switch d.o.Selector {
		case RoundRobin:
			return p
		case QueueLength:
			cost = float64(p.inFlight)
		default:
			cost = float64(p.bytes+n+overhead) / max(p.speed, 1)
		}
		if out == nil || cost < least {
			out, least = p, cost
		}
	}
	return out
}

// overhead is the fixed cost of a command in bytes. It is added to the data length so that small
// commands count as load.
const overhead = 4096

// tookLocked updates the path's throughput estimate from a completed call. load is the number of
// bytes in flight when the call began, including its own. The estimate assumes that all of them
// were transferred by the time the call completed.
func (p *path) tookLocked(load int64, took time.Duration) {
	s := float64(load) / max(took.Seconds(), 1e-6)
	if p.speed == 0 {
		p.speed = s
		return
	}
	p.speed += (s - p.speed) / 16
}
