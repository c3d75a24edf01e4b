package history

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/latency"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// nodeCounters is the response of pathCounters.
type nodeCounters struct {
	// Worker is the incarnation of the storage worker, and At is when its counters were read, on the
	// clock of its node.
	Worker string   `json:"worker"`
	At     env.Boot `json:"at"`
	// Volumes holds the volumes that the node serves or that have had I/O there, by UUID.
	Volumes map[string]volumeCounters `json:"volumes"`
	Disk    *api.DiskUsage            `json:"disk,omitempty"`
	// Failovers lists the failovers of the last minutes that the node knows of. With ?failovers=all,
	// it also lists the older ones.
	Failovers []api.HistoryFailover `json:"failovers,omitempty"`
}

// volumeCounters holds the counters of all LUNs of a volume on one node.
type volumeCounters struct {
	Serving bool       `json:"serving,omitempty"`
	Used    *int64     `json:"used,omitempty"`
	Read    ioCounters `json:"read,omitzero"`
	Write   ioCounters `json:"write,omitzero"`
}

// ioCounters counts the reads or the writes since the storage worker started.
type ioCounters struct {
	Bytes   uint64            `json:"bytes"`
	Latency latency.Histogram `json:"latency"`
}

const (
	// countersTimeout limits a request for a node's counters.
	countersTimeout = 3 * time.Second
	// recentFailovers is the period for which nodes repeat a failover to each other.
	recentFailovers = 2 * time.Minute
)

// countersMaxAge lets all nodes share one query to the worker, because they ask at the same time.
var countersMaxAge = interval / 10

// countersQuery selects the failovers that a node reports with its counters.
type countersQuery struct {
	// Failovers is "all" to select more than the recent failovers.
	Failovers string `query:"failovers,allowempty"`
}

var routeCounters = httpapi.NodeRoute[countersQuery, api.RawBody]("GET", pathCounters, api.ForMembers)

// getCounters returns nodeCounters as JSON without indentation, because the response is large and frequent.
func (h *history) getCounters(ctx context.Context, _ api.Principal, q countersQuery) (api.RawBody, error) {
	c, err := h.localCounters(ctx)
	if err != nil {
		return nil, err
	}
	since := h.Clock.Wall().Add(-recentFailovers)
	if q.Failovers == "all" {
		since = time.Time{}
	}
	c.Failovers = h.failovers.since(since)
	return json.Marshal(c)
}

// localCounters returns the counters of this node. The caller must not change their volumes.
func (h *history) localCounters(ctx context.Context) (nodeCounters, error) {
	ctx, cancel := context.WithTimeout(ctx, countersTimeout)
	defer cancel()
	h.countersMu.Lock()
	defer h.countersMu.Unlock()
	if h.counters.Worker != "" && h.Clock.Now().Sub(h.counters.At) < countersMaxAge {
		return h.counters, nil
	}
	var stats api.NodeStats
	err := ipc.Query(ctx, ipc.Socket(h.Config.RunDir, ipc.Storage), ipc.TStats, ipc.StatsQuery{ByVolume: true}, &stats)
	if err != nil {
		return nodeCounters{}, api.Errorf(api.CodeUnreachable, "clusteradm status", "query the storage worker of %s: %v",
			h.Self().Node, err)
	}
	c := nodeCounters{Worker: stats.Worker, At: h.Clock.Now(), Volumes: countersOf(stats.LUNs), Disk: h.meter.Report().Volumes}
	report, _ := h.Workers.Storage()
	used := h.used.Load()
	for i := range report.Volumes {
		r := &report.Volumes[i]
		if r.State != "serving" {
			continue
		}
		v := c.Volumes[r.UUID]
		v.Serving = true
		if used != nil {
			if n, ok := (*used)[r.UUID]; ok {
				v.Used = &n
			}
		}
		c.Volumes[r.UUID] = v
	}
	h.counters = c
	return c, nil
}

// countersOf converts the response to ipc.StatsQuery.ByVolume, which has one entry for each volume.
func countersOf(volumes []api.LUNStats) map[string]volumeCounters {
	out := map[string]volumeCounters{}
	for i := range volumes {
		v := &volumes[i]
		out[v.UUID] = volumeCounters{Read: ioCounters{v.ReadBytes, v.Latency["read"]}, Write: ioCounters{v.WriteBytes, v.Latency["write"]}}
	}
	return out
}

// measureReplicas measures the space that the local replicas occupy. It blocks while the disk
// hangs, so no request calls it. A volume with a backing store of its own has no result.
func (h *history) measureReplicas() {
	report, _ := h.Workers.Storage()
	used := make(map[string]int64, len(report.Volumes))
	for i := range report.Volumes {
		id := report.Volumes[i].UUID
		if info, err := os.Stat(filepath.Join(h.Config.VolumeDir(), id+".img")); err == nil {
			if st, ok := info.Sys().(*syscall.Stat_t); ok {
				used[id] = st.Blocks * 512
			}
		}
	}
	h.used.Store(&used)
}
