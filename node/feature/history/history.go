// Package history records the latency, IOPS, throughput and capacity of the cluster, its volumes
// and its nodes, and the failovers of the volumes.
//
// Every 10 seconds, each storage node reads the counters of all storage nodes and records the whole
// cluster in its own data_dir. The history of a volume therefore stays available when its primary
// moves or fails. A node fills the gaps in its own records from other nodes when it handles a
// query. Nothing is written to the Raft log, no file with samples is ever synced, and no decision
// depends on the history.
//
// A node records even if the web console is off, because clusteradm history reads the records too,
// and because a history is needed for the time before someone thinks of it. BenchmarkStep measures
// the cost.
package history

import (
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/capacity"
)

// The routes between nodes.
const (
	pathCounters = "/v1/cluster/performance/counters"
	pathCells    = "/v1/cluster/performance/cells"
	// A node without the storage role records nothing, and passes its queries on with these routes.
	pathHistory = "/v1/cluster/performance/history"
	pathRates   = "/v1/cluster/performance/rates"
)

// history holds the state of the feature on one node.
type history struct {
	feature.Deps
	meter     *capacity.Meter
	store     store
	failovers failoverLog

	// latest is the newest step that this node has measured.
	latest atomic.Pointer[measuredStep]
	// used holds the bytes that each local replica occupies, by volume UUID.
	used atomic.Pointer[map[string]int64]

	// queries and diskReads limit how many queries and reads of the files run at the same time.
	queries, diskReads chan struct{}

	// countersMu guards counters, which is the last response of the local storage worker.
	countersMu sync.Mutex
	counters   nodeCounters

	// failedMu guards failedAt, which holds the time of the last request for each node if that
	// request failed.
	failedMu sync.Mutex
	failedAt map[string]env.Boot
}

// New returns the feature. The control process keeps meter up to date.
func New(deps feature.Deps, meter *capacity.Meter) feature.Feature {
	h := &history{Deps: deps, meter: meter, store: store{dir: filepath.Join(deps.Config.DataDir, "history")},
		queries: make(chan struct{}, 4), diskReads: make(chan struct{}, 2), failedAt: map[string]env.Boot{}}
	f := feature.Feature{
		Routes: func(mux *httpapi.Router) {
			httpapi.Direct(mux, api.RouteGetHistory, h.getHistory)
			httpapi.Direct(mux, api.RouteListRates, h.getRates)
			httpapi.Direct(mux, routeHistory, h.getLocalHistory)
			httpapi.Direct(mux, routeRates, h.getLocalRates)
			httpapi.Direct(mux, routeCells, h.getCells)
			httpapi.Direct(mux, routeCounters, h.getCounters)
		},
	}
	if deps.Config.Roles.Storage {
		f.Loops = feature.Loops(h.record, h.watchFailovers)
	}
	return f
}

// clusterState is the part of the local cluster state that the feature reads.
type clusterState struct {
	uuid    string
	nodes   []members.Record // the oldest member first
	storage *storage.State
}

func (h *history) state() (s clusterState) {
	h.Cluster().Read(func(v machines.View) {
		_, s.uuid, _, _ = v.Members.Cluster()
		s.nodes, s.storage = v.Members.State().List(), v.Storage.Shared()
	})
	return s
}

// The name of a series includes the cluster's UUID, so that a node that joins another cluster does
// not show its old records there. A volume keeps its series when it is renamed.

func (s *clusterState) clusterSeries() string           { return s.uuid }
func (s *clusterState) nodeSeries(name string) string   { return s.uuid + "/node/" + name }
func (s *clusterState) volumeSeries(uuid string) string { return s.uuid + "/volume/" + uuid }

// allSeries returns the series that must be kept, including those of volumes that can be undeleted.
func (s *clusterState) allSeries() []string {
	out := []string{s.clusterSeries()}
	for i := range s.nodes {
		out = append(out, s.nodeSeries(s.nodes[i].Name))
	}
	for id := range s.storage.Volumes {
		out = append(out, s.volumeSeries(id))
	}
	for id := range s.storage.Deleted {
		out = append(out, s.volumeSeries(id))
	}
	return out
}
