package storage

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// A node whose LAN cable is pulled can keep its volumes through a direct replication cable. The other replicas wait
// for T_orphan, because it might still serve hosts. Only the node itself knows that it has none left (SAFETY §2.20).

// desertionInterval is how often a node without a lease counts its sessions.
const desertionInterval = 200 * time.Millisecond

// desertion tracks whether a node has lost both its lease and its hosts.
type desertion struct {
	hostsUntil env.Boot // until when the loss of the sessions counts as recent
	resigned   bool
}

// update returns whether the node should give its volumes up. A node that had no hosts keeps them, so that a long
// election moves no idle volume. So does a node whose own gate has closed the sessions.
func (d *desertion) update(gate string, hasHosts bool, now env.Boot, memory time.Duration) bool {
	if hasHosts {
		d.hostsUntil = now.Add(memory)
	}
	d.resigned = gate != "serving" && !hasHosts && (d.resigned || gate == "orphaned" && now < d.hostsUntil)
	return d.resigned
}

// resignIfDeserted makes the local primaries hand over while this node has lost its lease and its hosts. It reports
// whether that only waits for the end of the sessions.
func (w *worker) resignIfDeserted(gate string) (waits bool) {
	times, hasHosts, before := w.cfg.Times(), w.srv.HasSessions(), w.desertion.resigned
	resigns := w.desertion.update(gate, hasHosts, w.clock.Now(), times.TTL+times.TOrphan)
	if resigns && !before {
		w.log.Warn("giving up the volumes because this node has lost its lease and its hosts")
	}
	for _, v := range w.vols {
		if v.member != nil && (resigns || before) {
			v.member.rep.Resign(resigns)
		}
	}
	return gate == "orphaned" && hasHosts
}
