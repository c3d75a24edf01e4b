// Package migration brings a stopped cluster of an older release to the oldest cluster format in which
// this version runs (SAFETY §2.18).
//
// A node whose Raft log has an older format does not open that log until its Gate lets it pass. It then
// exchanges Raft messages only with nodes of this version, and their first leader commits
// settings.Migrate. No other code of a node ever runs in an older format.
package migration

import (
	"context"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/version"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// PathReport is the route on which a node reports to any node of its cluster how far it has migrated.
const PathReport = "/v1/cluster/migration"

// RouteReport is served by members and by nodes that wait at their Gate.
var RouteReport = httpapi.NodeRoute[api.None, Report]("GET", PathReport, api.ForItself)

// Report is a node's state of the migration.
type Report struct {
	// Version is the version of the node, and Known is the newest cluster format that it supports.
	Version string `json:"version"`
	Known   uint32 `json:"known"`
	// Format is the cluster format at the end of the node's Raft log.
	Format uint32 `json:"format"`
	// Required is the cluster format that the node requires of its Raft peers.
	Required uint32 `json:"required"`
	// Life is the cluster incarnation of the node's Raft log.
	Life uint64 `json:"life"`
	// Stopped lists the members that an operator has named as stopped on this node.
	Stopped []string `json:"stopped,omitempty"`
}

// ReportOf returns the Report for a cluster state.
func ReportOf(state *machines.Cluster) Report {
	r := Report{Version: version.String(), Known: machines.Format}
	state.Read(func(v machines.View) { r.Format, r.Required = v.Settings.Format(), v.Settings.RequiredFormat() })
	return r
}

// record is the value of the setting that settings.Migrate creates.
type record struct {
	// From is the cluster format before the migration, or 0 if the cluster was never migrated.
	From uint32 `json:"from"`
	// Queued is set once the verifications that follow a migration from format 1 are queued.
	Queued bool `json:"verifications_queued,omitempty"`
}

var migrated = setting.Key[record]{Name: settings.MigrationKey}

// Verifier queues a comparison of the replicas of every replicated volume, and returns their number.
type Verifier func(ctx context.Context, reason string) (int, error)

type migration struct {
	feature.Deps
	start  Report
	verify Verifier
}

// New returns the feature that completes a migration on a member. start is the node's Report from before
// it opened its Raft log.
func New(deps feature.Deps, start Report, verify Verifier) feature.Feature {
	m := &migration{deps, start, verify}
	return feature.Feature{Routes: m.routes, Problems: m.stepsLeft,
		LeaderTasks: []leader.Task{deps.InfrequentTask("verify the volumes of cluster format 1", m.queueVerifications)}}
}

func (m *migration) routes(mux *httpapi.Router) {
	httpapi.Direct(mux, RouteReport, m.report)
	httpapi.Direct(mux, api.RouteMigrate, func(context.Context, api.Principal, api.Migrate) (api.Done, error) {
		return api.Done{}, api.Errorf(api.CodeRefused, "clusteradm upgrade status",
			"%s does not wait for a migration, so no members need to be named as stopped", m.Self().Node)
	})
}

// report combines the applied state with that of the start, because a node without quorum has not applied
// its whole log.
func (m *migration) report(context.Context, api.Principal, api.None) (Report, error) {
	r := ReportOf(m.Cluster())
	r.Format, r.Required, r.Stopped = max(r.Format, m.start.Format), max(r.Required, m.start.Required), m.start.Stopped
	r.Life = m.Life()
	return r, nil
}

// queueVerifications is a leader task and not a part of the migration itself, so that the next leader
// repeats it after a crash.
func (m *migration) queueVerifications(ctx context.Context) {
	r, err := migrated.Get(m.Host)
	if err == nil && (r.From != 1 || r.Queued) {
		return
	}
	if err == nil {
		_, err = m.verify(ctx, "cluster format 1 compared blocks with a weak checksum")
	}
	if err == nil {
		_, err = migrated.Update(ctx, m.Host, func(r *record) error {
			r.Queued = true
			return nil
		})
	}
	if err != nil && ctx.Err() == nil {
		m.Log.Warn("cannot queue the verification of the replicated volumes", zap.Error(err))
	}
}
