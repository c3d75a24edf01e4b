package netcheck

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

const (
	// unreachableAfter is how long a port must be unreachable before it is reported. It spans more
	// than one probe.
	unreachableAfter = probeInterval + time.Second
	// gossipUnreachableAfter is like unreachableAfter for gossip, which finds a new node within
	// twenty seconds.
	gossipUnreachableAfter = 25 * time.Second
)

// purpose is a set of reasons to probe a port.
type purpose uint8

const (
	// forReach finds the ports that this node cannot use. An established stream survives a new firewall rule or
	// an address change, and would fail only at the next restart.
	forReach purpose = 1 << iota
	// forQuality finds the links that accept connections, but drop large packets or are slow.
	forQuality
	// forProcess finds a machine that is up although its control process is not.
	forProcess
	// forNetwork finds the loss of the only network that this node shares with another one.
	forNetwork
)

// outage is a run of failed probes. The zero value means that the last probe has succeeded.
type outage struct {
	since env.Boot
	err   error
}

func (o *outage) record(err error, began env.Boot) {
	if o.err == nil {
		o.since = began
	}
	o.err = err
}

// lasts returns how long the outage has lasted, or 0.
func (o *outage) lasts(now env.Boot) time.Duration {
	if o.err == nil {
		return 0
	}
	return now.Sub(o.since)
}

// row is what this node knows about its link to one port of another node.
type row struct {
	purposes purpose
	stop     func() // ends the row's prober

	unusable outage // a real client could not use the port
	silent   outage // not even the peer's kernel answers
	refuses  bool   // the peer's kernel answers, but no process listens
	quality  linkHistory
}

// table is this node's table of links. The node sends it to the leader, where lease.Links presents the tables
// of all nodes.
type table struct {
	mu       sync.Mutex
	rows     map[lease.Port]*row
	gossip   map[lease.Port]*outage // of the nodes that memberlist does not see
	networks []lease.FailedLink
}

// update changes a row under the lock.
func (t *table) update(change func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change()
}

func comparePorts(a, b lease.Port) int {
	return strings.Compare(a.Node+" "+a.What+" "+a.Address, b.Node+" "+b.What+" "+b.Address)
}

// recordKnock records the result of an attempt to connect.
func (r *row) recordKnock(err error, began env.Boot) {
	if r.refuses = errors.Is(err, syscall.ECONNREFUSED); r.refuses {
		err = nil
	}
	r.silent.record(err, began)
}

// Unreached returns the ports that this node has been unable to reach for some time.
func (re *Checker) Unreached() (out []lease.Unreached) {
	t, now, why := &re.table, re.Clock.Now(), map[lease.Port]string{}
	t.mu.Lock()
	defer t.mu.Unlock()
	for p, o := range t.gossip {
		if o.lasts(now) >= gossipUnreachableAfter {
			why[p] = reason(o.err)
		}
	}
	for p, r := range t.rows {
		if r.purposes&forReach != 0 && r.unusable.lasts(now) >= unreachableAfter {
			why[p] = reason(r.unusable.err)
		}
	}
	for _, p := range slices.SortedFunc(maps.Keys(why), comparePorts) {
		out = append(out, lease.Unreached{Port: p, Why: why[p]})
	}
	return out
}

// BadLinks returns this node's report for status.LinkQualityFeature, or nil if all links work.
func (re *Checker) BadLinks() any {
	var bad []status.BadLink
	re.table.update(func() {
		for p, r := range re.table.rows {
			if report := r.quality.report; report.Fault != "" {
				report.Port = p
				bad = append(bad, report)
			}
		}
	})
	if len(bad) == 0 {
		return nil
	}
	slices.SortFunc(bad, func(a, b status.BadLink) int { return comparePorts(a.Port, b.Port) })
	return bad
}

// FailedLinks returns the cluster networks over which this node does not reach other nodes reliably.
func (re *Checker) FailedLinks() (failed []lease.FailedLink) {
	re.table.update(func() { failed = re.table.networks })
	return failed
}

// ExitedProcesses reports, for each node that this node watches, whether its machine refuses connections to its
// Raft port.
func (re *Checker) ExitedProcesses() map[string]bool {
	exited := map[string]bool{}
	re.table.update(func() {
		for p, r := range re.table.rows {
			if r.purposes&forProcess != 0 {
				exited[p.Node] = r.refuses
			}
		}
	})
	return exited
}
