package api

import "time"

// The paths of self-healing and rebalancing.
const (
	PathSelfHealing   = "/v1/self-healing"
	PathRebalance     = "/v1/rebalance"
	PathRebalancePlan = "/v1/rebalance/plan"
)

// These are the routes for the placement of replicas.
var (
	RouteLabelNode = declare[Named[NodeLabels], Node]("POST", PathNodes+"/{name}/labels", ForOperators, routine,
		"labels that the request does not name are kept")
	RouteGetEvacuation = declare[ByName, Relocation]("GET", PathNodes+"/{name}/evacuation", ForReaders, watched,
		"returns the moves that remain until the node has no replicas, even if it is not being evacuated")
	RouteStartEvacuation = declare[ByName, Relocation]("POST", PathNodes+"/{name}/evacuation", ForOperators, routine,
		"drains the node and starts to move its replicas; the end of the drain ends the evacuation")
	RouteGetSelfHealing = declare[None, SelfHealing]("GET", PathSelfHealing, ForReaders, watched, "")
	RouteSetSelfHealing = declare[SelfHealingSet, SelfHealing]("POST", PathSelfHealing, ForAdmins, routine,
		"fields that are left out are kept")
	RoutePlanRebalance = declare[None, Relocation]("GET", PathRebalancePlan, ForReaders, view,
		"returns the moves that a rebalance would make now")
	RouteGetRebalance = declare[None, Relocation]("GET", PathRebalance, ForReaders, watched,
		"returns the progress of the latest rebalance")
	RouteStartRebalance = declare[RebalanceStart, Relocation]("POST", PathRebalance, ForOperators, routine,
		"returns when the rebalance has started")
	RouteStopRebalance = declare[None, Done]("DELETE", PathRebalance, ForOperators, routine,
		"moves that have already started still finish")
)

// The node labels that define failure domains. A rack belongs to a zone, so racks with the same
// name in different zones are different racks.
const (
	LabelZone = "zone"
	LabelRack = "rack"
)

// NodeLabels changes the labels of a node. Removing a label that is not set is not an error.
type NodeLabels struct {
	Set    Labels   `json:"set,omitempty" audit:"show"`
	Remove []string `json:"remove,omitempty" audit:"show"`
}

// MoveKind identifies what a Move moves.
type MoveKind string

// The kinds of moves.
const (
	MoveReplica MoveKind = "replica"
	MovePrimary MoveKind = "primary"
)

// MoveState is the state of a Move.
type MoveState string

// The states of a move.
const (
	MovePending MoveState = "pending" // starts when its turn comes
	MoveRunning MoveState = "running"
	MoveBlocked MoveState = "blocked" // cannot continue until the cause in Move.Reason is resolved
	MoveDone    MoveState = "done"
	MoveSkipped MoveState = "skipped" // no longer applies, because the volume or a node has changed
)

// Move is the move of one replica or primary of a volume to another node.
type Move struct {
	Volume string   `json:"volume" yaml:"volume"`
	UUID   string   `json:"uuid" yaml:"uuid"`
	Kind   MoveKind `json:"kind" yaml:"kind"`
	// From is empty for a replica whose node was removed from the cluster.
	From string `json:"from,omitempty" yaml:"from,omitempty"`
	// To is empty if no node has been chosen.
	To     string    `json:"to,omitempty" yaml:"to,omitempty"`
	State  MoveState `json:"state" yaml:"state"`
	Reason string    `json:"reason,omitempty" yaml:"reason,omitempty"`
	// Size is the size of the replica in bytes, and Copied is how much of it has been synchronized.
	Size   int64 `json:"size,omitempty" yaml:"size,omitempty"`
	Copied int64 `json:"copied,omitempty" yaml:"copied,omitempty"`
}

// RelocationState is the state of a Relocation.
type RelocationState string

// The states of a relocation.
const (
	RelocationIdle     RelocationState = "idle" // not started
	RelocationRunning  RelocationState = "running"
	RelocationFinished RelocationState = "finished"
	RelocationStopped  RelocationState = "stopped"
)

// Relocation is the plan or the progress of a rebalance or an evacuation.
type Relocation struct {
	APIVersion string          `json:"apiVersion" yaml:"apiVersion"`
	State      RelocationState `json:"state" yaml:"state"`
	// Plan identifies the moves of a rebalance.
	Plan  string `json:"plan,omitempty" yaml:"plan,omitempty"`
	Moves []Move `json:"moves" yaml:"moves"`
	// Size is the total size of the replicas to move in bytes, and Copied is how much of it is done.
	Size   int64 `json:"size" yaml:"size"`
	Copied int64 `json:"copied" yaml:"copied"`
	// Nodes shows the effect of a rebalance plan on each online storage node.
	Nodes []NodeShare `json:"nodes,omitempty" yaml:"nodes,omitempty"`
	// Excluded is the number of volumes that a rebalance plan leaves alone, because they are
	// degraded, are already moving, or have a replica on a drained node or on their own backing store.
	Excluded int `json:"excluded,omitempty" yaml:"excluded,omitempty"`
	// Partial is set if a rebalance plan has reached its size limit, so another one should follow.
	Partial bool `json:"partial,omitempty" yaml:"partial,omitempty"`
}

// NodeShare is the load of a node before and after a rebalance.
type NodeShare struct {
	Node string `json:"node" yaml:"node"`
	// Share is the node's part of all provisioned bytes, in proportion to the size of its disk.
	Share          int64 `json:"share" yaml:"share"`
	Bytes          int64 `json:"bytes" yaml:"bytes"`
	BytesAfter     int64 `json:"bytes_after" yaml:"bytes_after"`
	Primaries      int   `json:"primaries" yaml:"primaries"`
	PrimariesAfter int   `json:"primaries_after" yaml:"primaries_after"`
}

// RebalanceStart starts a rebalance.
type RebalanceStart struct {
	// Plan, if it is set, makes the request fail unless the current plan is still this one.
	Plan string `json:"plan,omitempty" audit:"show"`
}

// SelfHealing is the configuration and the state of the automatic replacement of lost replicas.
type SelfHealing struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	Enabled    bool   `json:"enabled" yaml:"enabled"`
	// Delay is how long a replica must be lost before it is rebuilt on another node.
	Delay time.Duration `json:"delay_ns" yaml:"delay_ns"`
	// Parallel is how many replicas are copied at a time. It also limits rebalances and evacuations.
	Parallel int `json:"parallel" yaml:"parallel"`
	// Rebuilds has one entry for each lost replica.
	Rebuilds []Move `json:"rebuilds" yaml:"rebuilds"`
}

// SelfHealingSet changes the configuration of self-healing.
type SelfHealingSet struct {
	Enabled  *bool          `json:"enabled,omitempty"`
	Delay    *time.Duration `json:"delay_ns,omitempty"`
	Parallel *int           `json:"parallel,omitempty"`
}
