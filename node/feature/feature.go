// Package feature defines how a feature plugs into the control process. A Feature lists the
// requests that the feature handles, its background work and its status entries. Each package below
// this directory builds its own Feature from Deps, and node/control/features.go lists them.
package feature

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/stopping"
	"github.com/blockhouse-san/blockhouse/node/core/supervisor"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Feature describes one feature. Fields that the feature does not need are left unset.
type Feature struct {
	// Routes registers the handlers of the feature's routes, including those between nodes.
	Routes func(mux *httpapi.Router)
	// Loops run from when the member is opened until it is closed.
	Loops []func(ctx context.Context)
	// Stopping runs before a planned stop of the node, while the API, the lease and the workers
	// still work. It does not run before a restart of the control process.
	Stopping func(ctx context.Context)
	// Awaited returns the feature's objects that are stopping because of the stops of nodes (node/core/stopping).
	// The leader calls it for each node that is ready to stop, and the node waits for them.
	Awaited func() []stopping.Wait
	// LeaderTasks are the feature's background tasks on the leader. Tasks that belong to no
	// feature are in node/core/leader.
	LeaderTasks []leader.Task
	// WorkerRequests holds the leader's handlers for worker requests, by kind. ipc.WorkerRequests
	// lists all kinds.
	WorkerRequests map[string]WorkerHandler

	// Name is the key under which the feature's reports travel from nodes to the leader
	// (lease.Renewal.Said).
	Name string
	// NodeReport returns this node's report about the feature for each lease renewal, or nil if
	// there is nothing to report. A worker's report about the feature is forwarded in the same way
	// automatically.
	NodeReport func() any
	// Machine names the state machine whose changes trigger WorkerState.
	Machine fsm.ID
	// WorkerState returns the feature's state for the storage workers, which receive it under Name.
	WorkerState func(v machines.View) any
	// Problems returns the feature's problems for status. An entry with the severity api.HealthOK
	// is advice, which does not affect the cluster's health.
	Problems func(p status.View) []api.Problem
	// Tasks returns the feature's long-running operations, in any order.
	Tasks func(p status.View) []api.Task
	// EndedTasks returns the finished tasks that are no longer listed, but whose result is still known.
	EndedTasks func(p status.View) []api.Task
	// Erasures returns the feature's automatic erasures that are due, whether or not the gate withholds
	// them. An operator sees them before resuming erasure. The view is never stale.
	Erasures func(p status.View) []erasure.Order
	// Summarize adds the numbers of the feature's objects to the summary.
	Summarize func(p status.View, s *api.Summary)
}

// WorkerHandler applies the change that a worker on the node from has requested, and returns its
// Raft log index.
type WorkerHandler func(ctx context.Context, from string, q ipc.Request) (uint64, error)

// Deps holds the dependencies from which a feature is built.
type Deps struct {
	localnode.Base
	Context context.Context // canceled when the member is closed
	Raft    *raftlog.Node
	Table   *lease.Table // the members' reports from their lease renewals
	Lead    *leader.Leader
	Keys    *keyring.Ring // seals and opens the secrets in the Raft log
	Workers *supervisor.Workers
	View    func(ctx context.Context) status.View
	// LastKnown is View for a response that only displays nodes or volumes. On a node that has started
	// without quorum, it includes log entries that may not be committed, so nothing may act on it.
	LastKnown func(ctx context.Context) status.View
	// Arbiter returns the arbiter of a two-node cluster as the leader sees it, or nil.
	Arbiter func() *api.Arbiter
	// Findings returns what this node's own probes have found (node/feature/diagnosis).
	Findings func() []status.Finding
	// MayBeImpaired reports whether this node's control process or the disk of its Raft log seems to be at fault. It
	// does not wait until a finding is certain.
	MayBeImpaired func() bool
	// BeginShutdown announces that this machine is shutting down, or withdraws that announcement.
	BeginShutdown func(on bool)
	// Filesystems may be nil if there are no managed filesystems.
	Filesystems ManagedFilesystems

	Identity *identity.Keeper // this node's identity on disk
	Votes    *voters.Votes    // changes the Raft voters and queries the arbiter
	Standing *voters.File     // this node's quorum state on disk
	// Life returns the incarnation of the cluster, which changes with each tiebreak, forced quorum
	// and restore.
	Life func() uint64
}

// InfrequentTask returns a leader task for work that nothing waits for.
func (n *Deps) InfrequentTask(name string, run func(context.Context)) leader.Task {
	return leader.Task{Name: name, Every: leader.SlowInterval, Limit: 5 * n.Config.Times().TTL, Run: run}
}

// Erase passes an order through the erasure gate, commits it and publishes its event. It works only on
// the leader.
func (n *Deps) Erase(ctx context.Context, o erasure.Order) (fsm.Result, error) {
	return erasure.Perform(ctx, n.Host, n.Lead.ErasureGate, o)
}

// Loops returns its arguments as a value for Feature.Loops.
func Loops(loops ...func(context.Context)) []func(context.Context) { return loops }

// Successor returns another voter that holds a lease and can take over leadership, or "" to let
// Raft choose.
func (n *Deps) Successor() string {
	l := n.Table.Leases()
	for _, v := range n.Lead.Successors() {
		if l[v].Left > 0 && n.Raft.Answers(v) {
			return v
		}
	}
	return ""
}

// All returns a map that assigns one handler to several kinds.
func All(h WorkerHandler, kinds ...string) map[string]WorkerHandler {
	out := make(map[string]WorkerHandler, len(kinds))
	for _, k := range kinds {
		out[k] = h
	}
	return out
}

// Settle waits until every storage worker that holds a lease has applied index or reported an
// error, so that a change is in effect when the client is told that it is done. It waits at most
// two seconds, and then returns a warning that names the lagging nodes. A change that takes access away
// must pass the warning on, because a node whose Raft log has failed never applies it.
func (n *Deps) Settle(ctx context.Context, index uint64) (warning string) {
	for end := n.Clock.Now().Add(2 * time.Second); ; {
		var behind []string
		for node, l := range n.Table.Leases() {
			if w, ok := l.Workers[string(ipc.Storage)]; ok && l.Left > 0 && w.State == "serving" && w.Error == "" &&
				w.Index < index {
				behind = append(behind, node)
			}
		}
		if len(behind) == 0 {
			return ""
		}
		if n.Clock.Now() >= end || n.Clock.Sleep(ctx, 10*time.Millisecond) != nil {
			slices.Sort(behind)
			return "the change is not confirmed on " + strings.Join(behind, ", ") +
				", where hosts may still have their earlier access; run clusteradm status"
		}
	}
}

// Settled is httpapi.Done for a change that takes access away. It waits like Settle, and returns its warning.
func (n *Deps) Settled(ctx context.Context, res fsm.Result, err error, text string) (api.Done, error) {
	done, err := httpapi.Done(res, err, text)
	if err == nil {
		done.Warning = n.Settle(ctx, res.Index)
	}
	return done, err
}

// ReadList registers the GET handler that lists the objects of a feature. The cost does not depend
// on other objects: listing three nodes is equally cheap in a cluster with a thousand volumes.
func ReadList[T any](view func(context.Context) status.View, mux *httpapi.Router, route api.Endpoint[api.None, api.List[T]],
	kind string, items func(p status.View) []T) {
	httpapi.Read(mux, route, func(ctx context.Context, _ api.Principal, _ api.None) (api.List[T], error) {
		p := view(ctx)
		return httpapi.List(kind, api.Status{Stale: p.Stale, Index: p.Index}, items(p)), nil
	})
}
