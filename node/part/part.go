// Package part is how a noun of the cluster plugs into the control process: a value that says
// which requests it answers, what it does by itself, and what status tells of it. Who has the
// list of them (node/control/parts.go) knows nothing else of a noun.
package part

import (
	"context"
	"net/http"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/keyring"
	"github.com/blockhouse-san/blockhouse/node/leader"
	"github.com/blockhouse-san/blockhouse/node/lease"
	"github.com/blockhouse-san/blockhouse/node/link"
	"github.com/blockhouse-san/blockhouse/node/status"
	"github.com/blockhouse-san/blockhouse/node/web"
	"github.com/blockhouse-san/blockhouse/node/workers"
)

// Part is what a noun brings. What it does not need is left out.
type Part struct {
	// Routes sets the handlers of the noun's rows in api.Routes, and in Nodes.
	Routes func(mux *web.Router)
	// Nodes are what nodes ask of each other for it.
	Nodes []api.Route
	// Loops run from when the member is opened until it is closed.
	Loops []func(ctx context.Context)
	// Stopping runs before a planned stop of the node, while the API, the lease and the workers
	// still work. It does not run before a restart of the control process.
	Stopping func(ctx context.Context)
	// Duties are what the leader does for it without being asked. Those that need nothing of
	// another part are in node/leader.
	Duties []leader.Duty
	// Answers are the leader's to what workers ask, by kind; link.WorkerRequests has them all.
	Answers map[string]Answer

	// Name is under which the noun's words travel from nodes to the leader (lease.Renewal.Said).
	Name string
	// Says is what this node says of it with each renewal of its lease, nil: nothing now. What a
	// worker says of the noun goes the same way by itself.
	Says func() any
	// Tell is what storage workers are told of it, under Name, once the part of the log has changed
	// that Machine names.
	Machine fsm.ID
	Tell    func(v machines.View) any
	// Problems are what status says is wrong with it. An entry with the severity api.HealthOK is
	// advice, which does not affect the cluster's health.
	Problems func(p status.Picture) []api.Problem
}

// Answer makes the change that a worker of node from asks for, and gives its index.
type Answer func(ctx context.Context, from string, q link.Request) (uint64, error)

// Needs is what a noun is made with.
type Needs struct {
	host.Base
	Context context.Context // ends with the control process
	Raft    *raftlog.Node
	Table   *lease.Table // what the members say with each renewal
	Lead    *leader.Leader
	Keys    *keyring.Ring // opens and makes secrets that the log keeps
	Workers *workers.Workers
	Picture func(ctx context.Context) status.Picture
	// Arbiter returns the arbiter of a two-node cluster as the leader sees it, or nil.
	Arbiter func() *api.Arbiter
}

// All has one answer for several kinds.
func All(a Answer, kinds ...string) map[string]Answer {
	out := make(map[string]Answer, len(kinds))
	for _, k := range kinds {
		out[k] = a
	}
	return out
}

// Settle waits until the storage workers that hold a lease have acted on index,
// or said that they cannot, so that who was told "done" finds it done; at most two seconds, since a worker
// that lags will come to it all the same.
func (n *Needs) Settle(ctx context.Context, index uint64) {
	for end := n.Clock.Now().Add(2 * time.Second); n.Clock.Now() < end; {
		behind := false
		for _, l := range n.Table.Leases() {
			if w, ok := l.Workers[string(link.Storage)]; ok && l.Left > 0 && w.State == "serving" && w.Error == "" && w.Index < index {
				behind = true
			}
		}
		if !behind || n.Clock.Sleep(ctx, 10*time.Millisecond) != nil {
			return
		}
	}
}

// ReadList sets what answers a GET for the things of a noun. What else there is does not
// count: a list of three nodes costs the same beside a thousand volumes.
func ReadList[T any](picture func(context.Context) status.Picture, mux *web.Router, path, kind string, items func(p status.Picture) []T) {
	mux.Read(path, func(r *http.Request) (any, error) {
		p := picture(r.Context())
		return web.List(kind, api.Status{Stale: p.Stale, Index: p.Index}, items(p)), nil
	})
}
