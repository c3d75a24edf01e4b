package lockspaces

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The Raft log does not record the end of a lock recovery, so each node reports the changes that it has not finished.

// stallsKey is the key of a stallReport in a lease renewal.
const stallsKey = "lockspace-stalls"

// shownAfter is how long a step must last before a node reports it. A step of an ordinary change is shorter.
const shownAfter = 3 * time.Second

// The steps of a change at which a node can stall.
const (
	stepStop     = "stop"
	stepRecovery = "recovery"
)

// stallReport has the lockspaces in which a node has not finished a change, by name.
type stallReport map[string]stall

type stall struct {
	Step string `json:"step"`
	Long bool   `json:"long,omitempty"` // Long is set after blockedAfter.
}

// stallWatch keeps the report of this node up to date.
type stallWatch struct {
	steps  status.FailureTracker
	latest atomic.Pointer[stallReport]
}

// Stalls returns the feature that reports the lockspaces whose change does not finish.
func Stalls(n feature.Deps) feature.Feature {
	lo, w := &lockspaces{Deps: n}, &stallWatch{}
	watch := func(ctx context.Context) {
		for n.Clock.Sleep(ctx, time.Second) == nil {
			w.update(lo.unfinishedSteps(), n.Clock.Now())
		}
	}
	report := func() any {
		if r := w.latest.Load(); r != nil && len(*r) > 0 && n.Format() >= clusterformat.LockspaceStalls {
			return *r
		}
		return nil
	}
	return feature.Feature{Name: stallsKey, NodeReport: report, Loops: feature.Loops(watch),
		Problems: func(p status.View) []api.Problem { return stallProblems(&p, lo.blockingNode) }}
}

// unfinishedSteps returns the step that this node has to finish in each lockspace.
func (lo *lockspaces) unfinishedSteps() map[string]string {
	var worker ipc.LockRecoveries
	if r, _ := lo.Workers.Report(ipc.Locks); r.Connected {
		_ = json.Unmarshal(r.Detail, &worker) // a worker that has reported nothing has no lockspace
	}
	steps, node := map[string]string{}, lo.Self().Node
	lo.Cluster().Read(func(v machines.View) {
		for _, name := range v.Locks.Of(node) {
			sp := v.Locks.State().Spaces[name]
			switch me := sp.Nodes[node]; {
			case sp.Started == 0 && me.Stopped < sp.Seq:
				steps[name] = stepStop
			case sp.Started != 0 && me.Running < sp.Seq, slices.Contains(worker.Recovering, name):
				steps[name] = stepRecovery
			}
		}
	})
	return steps
}

func (w *stallWatch) update(steps map[string]string, now env.Boot) {
	for name, step := range steps {
		w.steps.Fail(name, step, now)
	}
	w.steps.Retain(slices.Collect(maps.Keys(steps)))
	report := stallReport{}
	for _, f := range w.steps.List(now, shownAfter) {
		report[f.Name] = stall{Step: f.Why, Long: f.For >= blockedAfter}
	}
	w.latest.Store(&report)
}

// stalledNodes returns the running members of a lockspace that report the step. long is set if one has reported
// it for blockedAfter.
func stalledNodes(p *status.View, space, step string) (nodes []string, long bool) {
	for _, node := range p.Locks.Spaces[space].Members() {
		report, _ := lease.FeatureReport[stallReport](p.Leases[node], stallsKey)
		if s := report[space]; s.Step == step && running(&p.NodeInput, node) {
			nodes, long = append(nodes, node), long || s.Long
		}
	}
	return nodes, long
}

// showRecovery corrects a started lockspace whose members are still recovering their locks.
func showRecovery(p *status.View, x *api.Lockspace) {
	nodes, _ := stalledNodes(p, x.Name, stepRecovery)
	if x.Started == 0 || nodes == nil {
		return
	}
	x.State, x.Waits = api.LockspaceStarting, []string{"the recovery of locks on " + strings.Join(nodes, ", ")}
	for i := range x.Members {
		if slices.Contains(nodes, x.Members[i].Node) {
			x.Members[i].State = api.LockspaceStarting
		}
	}
}

// stallProblems reports the lockspaces that grant no locks. An open fence and a blocked filesystem have their own problems.
// blockingNode returns a failed node for which a lockspace must wait, or "".
func stallProblems(p *status.View, blockingNode func(space string) string) (out []api.Problem) {
	if len(p.Fences) > 0 || len(p.Leases) == 0 {
		return nil
	}
	mounts := reportedMounts(p)
	for _, name := range p.Locks.Names() {
		problem := api.Problem{Code: api.ProblemLockspaceStalled, Severity: api.HealthFaulted, Kind: "lockspace", Name: name,
			What: "lockspace " + name + " grants no locks", Command: "clusteradm lock spaces"}
		_, blocked := blockageOf(mounts[p.Members.Name+":"+name])
		if nodes, long := stalledNodes(p, name, stepStop); long {
			problem.Cause = "the locks worker has not stopped it for a membership change on " + strings.Join(nodes, ", ")
			problem.Action = "reduce the load on " + strings.Join(nodes, ", ") + ", and read the log of clusterd there"
		} else if nodes, long := stalledNodes(p, name, stepRecovery); long && blocked == nil {
			problem.Cause = "the recovery of locks has not finished on " + strings.Join(nodes, ", ")
			problem.Action = "check that all members of the lockspace reach each other"
		} else {
			continue
		}
		if blockingNode(name) == "" {
			out = append(out, problem)
		}
	}
	return out
}
