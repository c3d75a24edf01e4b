package leader

import (
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// A node renews its lease independently of its other work, so it is online as long as it can reach
// the leader. That does not show whether the node receives the Raft log, whether it can persist the
// log, or whether its workers are serving. This file tracks those conditions.

const (
	// outOfServiceAfter is how long a worker may be out of service before status reports it. A
	// worker is briefly out of service whenever it or its control process starts.
	outOfServiceAfter = 5 * time.Second
	// laggingAfter is how long a node may lag behind the Raft log before status reports it.
	laggingAfter = 10 * time.Second
)

// health tracks the condition of the nodes that hold a lease. The zero value is ready to use.
type health struct {
	failures status.FailureTracker
	progress logProgress
	stalls   stallWatch
}

// logProgress tracks whether nodes keep up with the Raft log.
type logProgress struct {
	mu   sync.Mutex
	want map[string]uint64 // the index that each node is expected to reach next
}

// behind reports whether a node has not yet applied the entries that were committed at the time of
// an earlier renewal.
func (p *logProgress) behind(node string, applied, committed uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if applied < p.want[node] {
		return true
	}
	if p.want == nil {
		p.want = map[string]uint64{}
	}
	p.want[node] = committed
	return false
}

// Watch records the condition that a node reports in a renewal.
func (ld *Leader) Watch(r lease.Renewal) {
	now := ld.Clock.Now()
	note := func(what string, wrong bool, why string) {
		name := r.Node + " " + what
		if wrong {
			ld.health.failures.Fail(name, why, now)
		} else {
			ld.health.failures.Clear(name)
		}
	}
	note("log", ld.health.progress.behind(r.Node, r.Applied, ld.Cluster().Index()), "")
	for kind, w := range r.Workers {
		// A worker that is down is already reported through its state.
		note(kind, w.State != "serving" && w.State != "down", w.State)
	}
}

// NodeHealth returns the persistent problems of nodes, by node name.
func (ld *Leader) NodeHealth() map[string]status.NodeHealth {
	out := map[string]status.NodeHealth{}
	for _, l := range ld.health.failures.List(ld.Clock.Now(), outOfServiceAfter) {
		node, what, _ := strings.Cut(l.Name, " ")
		x := out[node]
		switch {
		case what != "log":
			x.Workers = append(x.Workers, status.Failure{Name: what, Why: l.Why, For: l.For})
		case l.For >= laggingAfter:
			x.Behind = l.For
		}
		out[node] = x
	}
	for node := range ld.health.stalls.evicted() {
		out[node] = status.NodeHealth{Stalled: true}
	}
	return out
}

// resetHealth discards the observations of an earlier term. It is called when this node becomes the
// leader.
func (ld *Leader) resetHealth() {
	ld.health.failures.Retain(nil)
	ld.health.stalls.reset()
	ld.health.progress.mu.Lock()
	defer ld.health.progress.mu.Unlock()
	clear(ld.health.progress.want)
}
