package api

// PathSummary is the path of the cluster's summary.
const PathSummary = "/v1/summary"

// RouteGetSummary returns the summary of the cluster.
var RouteGetSummary = declare[None, Summary]("GET", PathSummary, ForReaders, watched,
	"returns the health, the first problems and the numbers of objects, in less than 10 KB")

// Summary is the part of Status whose size does not grow with the cluster. A node without quorum
// responds from its local cluster state and sets Stale.
type Summary struct {
	APIVersion string `json:"apiVersion"`
	Health     Health `json:"health"`
	// Stale is set if the summary was read without quorum, as of Index.
	Stale   bool   `json:"stale"`
	Index   uint64 `json:"index"`
	Cluster string `json:"cluster"`
	UUID    string `json:"uuid"`
	// Node computed the summary, and Version is its version. It is the leader unless Stale is set.
	Node    string `json:"node"`
	Version string `json:"version"`
	Quorum  Quorum `json:"quorum"`
	Format  Format `json:"format"`

	// Problems has as many problems as fit, at most 50, with root causes first. Each problem code
	// appears once before any code appears twice. Long texts are shortened. PathProblems lists all
	// problems in full, together with the advice and the acknowledged problems.
	Problems []Problem `json:"problems"`
	// ProblemCount counts all problems that are not acknowledged, by severity.
	ProblemCount Count `json:"problem_count"`
	// AdviceCount and AcknowledgedCount count the entries that do not affect Health.
	AdviceCount       int `json:"advice_count"`
	AcknowledgedCount int `json:"acknowledged_count"`

	Nodes       Count `json:"nodes"`       // by NodeState
	Volumes     Count `json:"volumes"`     // by Health
	LUNs        Count `json:"luns"`        // by Health
	Services    Count `json:"services"`    // by Service.State
	Filesystems Count `json:"filesystems"` // managed filesystems, by FilesystemState
	Tasks       Count `json:"tasks"`       // by TaskState
	Targets     int   `json:"targets"`
	Fences      int   `json:"fences"` // pending fences
	// Sessions counts the iSCSI sessions, and Initiators counts their distinct initiator names. Both
	// are missing if Stale is set.
	Sessions   *int `json:"sessions,omitempty"`
	Initiators *int `json:"initiators,omitempty"`
	// LastReplica counts the replicated volumes that have only one in-sync replica left.
	LastReplica int `json:"last_replica"`
	// Unreplicated counts the volumes that have one replica, and so go down with their node.
	Unreplicated int `json:"unreplicated"`
	// Provisioned is the total size of all volumes in bytes, without their additional replicas.
	Provisioned int64 `json:"provisioned"`
	// Space is missing if no storage node has reported its disk, and if Stale is set.
	Space *TotalSpace `json:"space,omitempty"`
}

// Count is a number of objects.
type Count struct {
	Total int `json:"total"`
	// ByState omits the states that no object has.
	ByState map[string]int `json:"by_state,omitempty"`
}

// Add counts one object in the given state.
func (c *Count) Add(state string) {
	if c.ByState == nil {
		c.ByState = map[string]int{}
	}
	c.Total++
	c.ByState[state]++
}

// TotalSpace is the sum of the filesystems that hold the replicas, as in NodeCapacity.Volumes. It
// leaves out the blocks that are reserved for root.
type TotalSpace struct {
	Nodes int   `json:"nodes"` // storage nodes that have reported their disk
	Size  int64 `json:"size"`  // bytes
	Free  int64 `json:"free"`  // bytes
}
