package storage

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/target"
)

// A node whose LAN cable is pulled can keep its volumes through a direct replication cable. The other replicas wait
// for T_orphan, because it might still serve hosts. Only the node itself knows that it has none left (SAFETY §2.20).
// Its own guests keep their sessions, so they count only until another node confirms that the cluster has continued
// without this node.

// desertionInterval is how often a node without a lease counts its sessions.
const desertionInterval = 200 * time.Millisecond

// desertion tracks whether a node has lost both its lease and its hosts.
type desertion struct {
	hostsUntil env.Boot // until when the loss of the sessions counts as recent
	resigned   bool
	// asking is set while askAboutEviction runs, and evicted once it has received a confirmation.
	asking, evicted atomic.Bool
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
func (w *worker) resignIfDeserted(ctx context.Context, want *desired, gate string) (waits bool) {
	times, hasHosts, before := w.cfg.Times(), w.srv.HasSessions(), w.desertion.resigned
	switch {
	case gate == "serving":
		w.desertion.evicted.Store(false)
	case w.desertion.evicted.Load():
		hasHosts = false
	case gate == "orphaned" && hasHosts && w.reps.format.Load() >= clusterformat.EvictionQuery:
		w.askAboutEviction(ctx, want)
	}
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

// askAboutEviction asks the nodes of the in-sync secondaries in the background whether this node is evicted, unless
// another machine is still logged in.
func (w *worker) askAboutEviction(ctx context.Context, want *desired) {
	peers := map[string]string{} // the UUID of a volume that each node shares with this one
	for id, v := range w.vols {
		if rec := want.storage.Volumes[id]; v.member != nil && rec != nil && rec.Config.Primary == want.node {
			for _, node := range rec.Config.ISR {
				peers[node] = id
			}
		}
	}
	delete(peers, want.node)
	if len(peers) == 0 || !w.desertion.asking.CompareAndSwap(false, true) {
		return
	}
	w.wg.Go(func() {
		defer w.desertion.asking.Store(false)
		if slices.ContainsFunc(w.srv.Sessions(), isFromAnotherMachine) {
			return
		}
		for node, volume := range peers {
			if w.reps.confirmsEviction(ctx, node, volume) {
				w.desertion.evicted.Store(true)
				w.wake()
				return
			}
		}
	})
}

// isFromAnotherMachine reports whether a session with a target may come from another machine. Several nodes and
// hosts may share the loopback network.
func isFromAnotherMachine(s target.SessionInfo) bool {
	from := s.Remote.Addr().Unmap()
	own, _ := floatingip.Has(from) // an error counts as another machine
	return !s.Discovery && (!own || from.IsLoopback())
}

// confirmsEviction reports whether another node, which has a replica of the volume, knows this node as evicted.
func (rs *replicas) confirmsEviction(ctx context.Context, node, volume string) bool {
	ctx, cancel := context.WithTimeout(ctx, rs.cfg.Times().TTL)
	defer cancel()
	rs.mu.Lock()
	mesh := rs.mesh
	rs.mu.Unlock()
	response, err := mesh.Ask(ctx, node, volume, []byte(evictionQuery))
	return err == nil && string(response) == strconv.FormatBool(true)
}

// evictionQuery is the request with which a storage worker asks another one whether the sender's node is evicted. The
// response is a JSON boolean.
const evictionQuery = `{"evicted":true}`

// answerEvictionQuery returns the response for node. The state of a node without a lease may be outdated.
func (w *worker) answerEvictionQuery(node string) []byte {
	r := w.reps.members().Members[node]
	return strconv.AppendBool(nil, w.gate.State() == "serving" && r != nil && !r.Active())
}
