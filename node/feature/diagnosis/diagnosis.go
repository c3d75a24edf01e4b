// Package diagnosis finds parts that work, but badly: a process that is slow or keeps restarting, a failing
// disk under data_dir, and an unreliable arbiter. Each node probes about once a second, and sends its findings
// with its lease renewals. Status reports them (status.Finding), and a leader that has such a fault steps down.
// Package netcheck probes the network.
package diagnosis

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Diagnosis runs the probes of one node.
type Diagnosis struct {
	feature.Deps
	exitedProcesses func() map[string]bool

	diskFailed atomic.Bool // the last probe of data_dir was slow or returned an error

	mu       sync.Mutex
	findings map[string][]status.Finding // by the name of the check
}

// check runs one round of probes, and returns what it has found in this and earlier rounds.
type check func(context.Context) []status.Finding

// New returns the probes of a node, which start with the loops of Feature. exitedProcesses is that of
// netcheck.Checker.
func New(deps feature.Deps, exitedProcesses func() map[string]bool) *Diagnosis {
	return &Diagnosis{Deps: deps, exitedProcesses: exitedProcesses, findings: map[string][]status.Finding{}}
}

// Feature returns the loops, the report and the leader task.
func (d *Diagnosis) Feature() feature.Feature {
	return feature.Feature{Name: status.FindingsFeature, NodeReport: func() any { return d.Current() },
		LeaderTasks: []leader.Task{d.InfrequentTask("transfer leadership away from an impaired node", d.stepDown)},
		Loops: feature.Loops(
			d.loop("control", d.checkControl()), d.loop("workers", d.checkWorkers()), d.loop("disk", d.checkDataDir()),
			d.loop("peers", d.checkPeers()), d.loop("arbiter", d.checkArbiter()))}
}

// loop returns a function that repeats a check. The intervals are random, because probes at a fixed rate could
// always miss a periodic fault.
func (d *Diagnosis) loop(name string, c check) func(context.Context) {
	return func(ctx context.Context) {
		for d.Clock.Sleep(ctx, 250*time.Millisecond+rand.N(time.Second)) == nil {
			found := c(ctx)
			d.mu.Lock()
			d.findings[name] = found
			d.mu.Unlock()
		}
	}
}

// Current returns the findings of all checks.
func (d *Diagnosis) Current() []status.Finding {
	d.mu.Lock()
	defer d.mu.Unlock()
	var all []status.Finding
	for _, name := range slices.Sorted(maps.Keys(d.findings)) {
		all = append(all, d.findings[name]...)
	}
	return all
}

// MayBeImpaired reports whether this node has a finding that makes it a bad leader, or its last probe of data_dir has
// failed. A slow disk can start a tiebreak before there is a finding.
func (d *Diagnosis) MayBeImpaired() bool {
	return d.diskFailed.Load() || slices.ContainsFunc(d.Current(), func(f status.Finding) bool { return f.Impairs(d.Self().Node) })
}

// wasPaused reports whether a probe took so much longer than its timeout that this process cannot have run
// all the time. The result of such a probe means nothing.
func wasPaused(took, timeout time.Duration) bool { return took > timeout+timeout/4 }
