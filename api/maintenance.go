package api

import "time"

// PathOldWorkers is the path for the progress of a rolling restart of old workers.
const PathOldWorkers = PathUpgrade + "/workers"

// These are the routes for the maintenance of nodes.
var (
	RouteGetDrain = declare[ByName, NodeDrain]("GET", PathNodes+"/{name}/drain", ForReaders, watched,
		"reports whether the node can be stopped safely now")
	RouteSetDrain = declare[Named[NodeDrainSet], Done]("POST", PathNodes+"/{name}/drain", ForOperators, routine,
		"returns when the change is recorded; GET reports the progress")
	RouteGetOldWorkers = declare[None, OldWorkers]("GET", PathOldWorkers, ForReaders, watched,
		"lists the nodes with old workers, and what prevents the next restart")
	RouteRestartWorkers = declare[Named[WorkerRestart], Done]("POST", PathOldWorkers+"/{name}", ForAdmins, routine,
		"restarts the old workers of one node; fails with `conflict` while the cluster is not in sync")
)

// NodeDrainSet starts or ends the drain of a node.
type NodeDrainSet struct {
	On bool `json:"on"`
}

// NodeDrain reports whether a node can be stopped without an outage.
type NodeDrain struct {
	APIVersion string    `json:"apiVersion" yaml:"apiVersion"`
	Node       string    `json:"node" yaml:"node"`
	Drained    bool      `json:"drained" yaml:"drained"`
	Since      time.Time `json:"since,omitzero" yaml:"since,omitempty"` // start of the drain
	// Safe is set if there are no obstacles.
	Safe      bool       `json:"safe" yaml:"safe"`
	Obstacles []Obstacle `json:"obstacles" yaml:"obstacles"`
	// Notes describe how the node must be stopped, for example because it has a managed filesystem mounted.
	Notes []string `json:"notes,omitempty" yaml:"notes,omitempty"`
}

// Obstacle is one reason why a node or its workers cannot be stopped safely.
type Obstacle struct {
	Kind ObstacleKind `json:"kind" yaml:"kind"`
	// Name is the name of the affected volume, service, filesystem, lockspace or node.
	Name string `json:"name,omitempty" yaml:"name,omitempty"`
	Why  string `json:"why" yaml:"why"`
	Next string `json:"next,omitempty" yaml:"next,omitempty"` // what the operator can do about it
	// Temporary is set if the cluster is expected to remove the obstacle without an operator.
	Temporary bool `json:"temporary" yaml:"temporary"`
}

// ObstacleKind is the machine-readable cause of an Obstacle. Kinds are only ever appended.
type ObstacleKind string

// The kinds of obstacles.
const (
	ObstacleNode        ObstacleKind = "node"         // a node or one of its workers is not running normally
	ObstacleQuorum      ObstacleKind = "quorum"       // the remaining voters would not be a majority
	ObstacleLeader      ObstacleKind = "leader"       // the node is the Raft leader
	ObstaclePrimary     ObstacleKind = "primary"      // no other node serves the volume yet
	ObstacleLastReplica ObstacleKind = "last_replica" // no other node can serve the volume, or too few would be in sync
	ObstacleLastPath    ObstacleKind = "last_path"    // an initiator reaches the volume only through the node
	ObstacleResync      ObstacleKind = "resync"       // a replica is not in sync
	ObstacleService     ObstacleKind = "service"      // a service has not moved to another node
	ObstacleMount       ObstacleKind = "mount"        // a GFS2 filesystem is mounted on the node
	ObstacleLock        ObstacleKind = "lock"         // the node holds cluster locks
)

// OldWorkers is the progress of a rolling restart of the workers that an upgrade left running.
type OldWorkers struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	// Nodes lists the nodes that run old workers.
	Nodes []string `json:"nodes" yaml:"nodes"`
	// Obstacles lists the reasons why no worker may be restarted now.
	Obstacles []Obstacle `json:"obstacles" yaml:"obstacles"`
}

// WorkerRestart is a request to restart the old workers of one node.
type WorkerRestart struct {
	// AllowPause accepts a pause in the I/O of volumes whose only replica is on the node.
	AllowPause bool `json:"allow_pause,omitempty"`
}
