package api

// PathNodeCapacity is the path of the disk space of each node.
const PathNodeCapacity = PathCapacity + "/nodes"

// RouteListNodeCapacity lists the disk space of the storage nodes.
var RouteListNodeCapacity = declare[None, List[NodeCapacity]]("GET", PathNodeCapacity, ForReaders, watched, "")

// NodeCapacity is the disk space of one node. All sizes are in bytes.
type NodeCapacity struct {
	Node  string    `json:"node" yaml:"node"`
	State NodeState `json:"state" yaml:"state"`
	// Replicas is the number of replicas in the node's volume directory, and Provisioned is the sum
	// of their sizes. Volumes with a backing store of their own do not count.
	Replicas    int   `json:"replicas" yaml:"replicas"`
	Provisioned int64 `json:"provisioned" yaml:"provisioned"`
	// Volumes is the filesystem of the volume directory, and Data is that of data_dir. Both are
	// missing unless the node is online. Volumes is also missing on a node without the storage
	// role, and Data if both directories are on the same filesystem.
	Volumes *DiskUsage `json:"volumes,omitempty" yaml:"volumes,omitempty"`
	Data    *DiskUsage `json:"data,omitempty" yaml:"data,omitempty"`
}

// DiskUsage is the fill level of a filesystem. All sizes are in bytes.
type DiskUsage struct {
	Path string `json:"path" yaml:"path"` // a directory on the filesystem
	// Size is the sum of Used, Reclaimable and Free. It excludes the blocks that the filesystem
	// reserves for root, because volumes do not use them.
	Size int64 `json:"size" yaml:"size"`
	// Used includes files that do not belong to Blockhouse.
	Used int64 `json:"used" yaml:"used"`
	// Reclaimable is the space of deleted volumes, which the cluster erases when it needs space.
	Reclaimable int64 `json:"reclaimable" yaml:"reclaimable"`
	Free        int64 `json:"free" yaml:"free"`
	// WarnPercent is the node's storage.warn_percent, or 0 if the warning is disabled.
	WarnPercent int `json:"warn_percent" yaml:"warn_percent"`
	// Filling is set from when Used reaches WarnPercent until it is well below that level again.
	Filling bool `json:"filling" yaml:"filling"`
}

// Percent returns Used as a percentage of Size, rounded down.
func (u DiskUsage) Percent() int {
	if u.Size <= 0 {
		return 0
	}
	return int(float64(u.Used) * 100 / float64(u.Size))
}
