package api

import "time"

// Paths of the performance history.
const (
	// PathHistory is the path of the recorded latency, IOPS, throughput, capacity and failovers.
	PathHistory = "/v1/history"
	// PathRates is the path of the current I/O rates of the volumes.
	PathRates = "/v1/rates"
)

// These are the routes for the performance history.
var (
	RouteGetHistory = declare[HistoryQuery, History]("GET", PathHistory, ForReaders, view.strictQuery(),
		"describes the cluster, or one object with ?volume=NAME or ?node=NAME; ?range=1h (default), 24h or 30d; "+
			"works without quorum")
	RouteListRates = declare[RatesQuery, List[VolumeRates]]("GET", PathRates, ForReaders, view,
		"covers the last 10 seconds; ?volume=NAME, which may be repeated, selects volumes; works without quorum")
)

// HistoryQuery selects a performance history. Without Volume and Node, it selects that of the cluster.
type HistoryQuery struct {
	// Volume selects the history of one volume.
	Volume string `query:"volume"`
	// Node selects the history of one node.
	Node string `query:"node"`
	// Range is the period. The default is 1h.
	Range HistoryRange `query:"range"`
}

// RatesQuery selects the volumes whose rates are returned.
type RatesQuery struct {
	// Volumes names the volumes. The default is all volumes.
	Volumes []string `query:"volume"`
}

// HistoryRange is the period that a History covers. Each range has its own resolution.
type HistoryRange string

// The ranges of a History.
const (
	HistoryHour  HistoryRange = "1h"  // 360 steps of 10 seconds
	HistoryDay   HistoryRange = "24h" // 288 steps of 5 minutes
	HistoryMonth HistoryRange = "30d" // 720 steps of 1 hour
)

// History is the performance of the cluster, a volume or a node over time. The numbers describe the
// commands of initiators, so they include neither replication nor scrubs. A new step is recorded
// every 10 seconds, and polling more often returns nothing new.
type History struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	// Volume or Node names the object. Both are empty for the whole cluster.
	Volume string       `json:"volume,omitempty" yaml:"volume,omitempty"`
	Node   string       `json:"node,omitempty" yaml:"node,omitempty"`
	Range  HistoryRange `json:"range" yaml:"range"`
	// Step is the length of one step.
	Step   time.Duration `json:"step_ns" yaml:"step_ns"`
	Series HistorySeries `json:"series" yaml:"series"`
	// Current describes the last 10 seconds, in every range.
	Current Rates `json:"current" yaml:"current"`
	// Failovers lists the changes of primary in the range, the newest first, and at most 200. For a
	// node, it lists the volumes that moved to or from that node.
	Failovers []HistoryFailover `json:"failovers" yaml:"failovers"`
	// FailoverCount and LongestFailover also cover the changes that Failovers omits.
	FailoverCount   int              `json:"failover_count" yaml:"failover_count"`
	LongestFailover *HistoryFailover `json:"longest_failover,omitempty" yaml:"longest_failover,omitempty"`
}

// HistorySeries holds one array for each quantity. All arrays have one element for each step of the
// range, the oldest first. An element is null if it is unknown, and Rates describes the quantities.
// In the ranges 24h and 30d, the last step is still in progress.
type HistorySeries struct {
	// Time is the start of each step, in seconds since 1970.
	Time        []int64    `json:"time" yaml:"time"`
	ReadIOPS    []*float64 `json:"read_iops" yaml:"read_iops"`
	WriteIOPS   []*float64 `json:"write_iops" yaml:"write_iops"`
	ReadBytes   []*float64 `json:"read_bytes_per_second" yaml:"read_bytes_per_second"`
	WriteBytes  []*float64 `json:"write_bytes_per_second" yaml:"write_bytes_per_second"`
	ReadP50     []*int64   `json:"read_p50_ns" yaml:"read_p50_ns"`
	ReadP99     []*int64   `json:"read_p99_ns" yaml:"read_p99_ns"`
	WriteP50    []*int64   `json:"write_p50_ns" yaml:"write_p50_ns"`
	WriteP99    []*int64   `json:"write_p99_ns" yaml:"write_p99_ns"`
	Used        []*int64   `json:"used" yaml:"used"`
	Size        []*int64   `json:"size" yaml:"size"`
	Provisioned []*int64   `json:"provisioned" yaml:"provisioned"`
}

// Rates describes the I/O and the capacity of an object during one step. A value that was not
// measured is null, and 0 always means that the object was idle.
type Rates struct {
	// ReadIOPS, WriteIOPS, ReadBytes and WriteBytes are averages per second over the measured part
	// of the step.
	ReadIOPS   *float64 `json:"read_iops" yaml:"read_iops"`
	WriteIOPS  *float64 `json:"write_iops" yaml:"write_iops"`
	ReadBytes  *float64 `json:"read_bytes_per_second" yaml:"read_bytes_per_second"`
	WriteBytes *float64 `json:"write_bytes_per_second" yaml:"write_bytes_per_second"`
	// ReadP50, ReadP99, WriteP50 and WriteP99 are latency percentiles in nanoseconds, accurate to
	// 25%. They are also null if the step had no such command.
	ReadP50  *int64 `json:"read_p50_ns" yaml:"read_p50_ns"`
	ReadP99  *int64 `json:"read_p99_ns" yaml:"read_p99_ns"`
	WriteP50 *int64 `json:"write_p50_ns" yaml:"write_p50_ns"`
	WriteP99 *int64 `json:"write_p99_ns" yaml:"write_p99_ns"`
	// Used and Size are in bytes, at the end of the step. For a volume, they are the space that the
	// primary's replica occupies and the volume's size. For a node, they describe the filesystem of
	// its replicas. For the cluster, they are the sums over the storage nodes.
	Used *int64 `json:"used" yaml:"used"`
	Size *int64 `json:"size" yaml:"size"`
	// Provisioned is the total size of the replicas on a node or in the cluster. It is null for a
	// volume.
	Provisioned *int64 `json:"provisioned" yaml:"provisioned"`
}

// VolumeRates describes a volume during the last 10 seconds.
type VolumeRates struct {
	Name string `json:"name" yaml:"name"`
	UUID string `json:"uuid" yaml:"uuid"`
	Rates
}

// HistoryFailover is one change of a volume's primary, after a failure or a handover.
type HistoryFailover struct {
	// Time is when the new primary began to serve the volume.
	Time time.Time `json:"time" yaml:"time"`
	// Volume is the volume's current name, or its last name if it was deleted.
	Volume string `json:"volume" yaml:"volume"`
	UUID   string `json:"uuid" yaml:"uuid"`
	From   string `json:"from" yaml:"from"`
	To     string `json:"to" yaml:"to"`
	// Pause is how long no node served the volume. It begins with the old primary's last message, or
	// lease.t_orphan after the eviction of its node if that was earlier. A host also waits until it has
	// switched paths.
	Pause time.Duration `json:"pause_ns" yaml:"pause_ns"`
	// Failure is set if the old primary's node, process or replica failed. Otherwise the change was a
	// handover, which the leader also requests if the primary has lost access to shared disks.
	Failure bool `json:"failure,omitempty" yaml:"failure,omitempty"`
	// AtLeast is set if the start of the pause is unknown, so that the pause was longer than Pause.
	// That is the case on shared disks, and if the new primary was out of sync or has restarted
	// during the outage.
	AtLeast bool `json:"at_least,omitempty" yaml:"at_least,omitempty"`
}
