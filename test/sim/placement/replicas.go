package placement

import (
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// after reports whether a condition has held for a random time between from and to. It then reports true
// again after each retry interval.
func (w *world) after(key string, holds bool, from, to time.Duration) bool {
	const retry = 300 * time.Millisecond
	due, running := w.timers[key]
	switch {
	case !holds:
		delete(w.timers, key)
	case !running:
		w.timers[key] = w.between(from, to)
	case w.now >= due:
		w.timers[key] = w.now.Add(retry)
		return true
	}
	return false
}

// stepReplicas lets the replicas of a volume request the changes that block/replica would request.
func (w *world) stepReplicas(st *storage.State, v *storage.Volume) {
	c, primary := &v.Config, v.Config.Primary
	for _, n := range c.Members() {
		key, linked, inSync := c.UUID+primary+n, w.connected(primary, n), c.InSync(n)
		switch {
		case n == primary:
		case w.after("drop"+key, inSync && !linked && w.up(primary), 1500*time.Millisecond, 3*time.Second):
			w.request(primary, without(c, n))
		case w.after("promote"+key, inSync && !linked && w.up(n), 1500*time.Millisecond, 3*time.Second):
			next := without(c, primary)
			next.Primary = n
			w.request(n, next)
		case w.after("take"+key, inSync && linked && c.Preferred == n && !st.PinWaits(v), tick, 6*tick):
			next := c.Clone()
			next.Epoch, next.Primary = c.Epoch+1, n
			w.request(n, next)
		case w.after("join"+key, !inSync && linked, time.Second, 8*time.Second):
			next := c.Clone()
			next.Epoch, next.ISR = c.Epoch+1, append(next.ISR, n)
			next.Others = slices.DeleteFunc(next.Others, func(o replica.Other) bool { return o.Node == n })
			w.request(primary, next)
		}
	}
}

func without(c *replica.Config, node string) replica.Config {
	next := c.Clone()
	next.Epoch++
	next.ISR = slices.DeleteFunc(next.ISR, func(n string) bool { return n == node })
	next.Others = append(next.Others, replica.Other{Node: node, State: "stale", Since: next.Epoch})
	return next
}

// request sends a replica's change to the leader, which is lost while there is none.
func (w *world) request(by string, next replica.Config) {
	if w.now < w.leaderFrom {
		return
	}
	running := func(name string) bool { return w.leased(w.node(name)) || w.now.Sub(w.leaderFrom) < leaseTime }
	if w.guard.Check(w.now, w.machine.Shared(), &next, running) != nil {
		w.Delayed++
		return
	}
	w.propose(storage.VolumeCAS{Request: fmt.Sprint(by, w.now), Epoch: next.Epoch - 1, Config: next, By: by})
}
