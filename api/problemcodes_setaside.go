package api

// These codes identify problems with the volume directory of a node.
const (
	// ProblemReplicaSetAside means that a node keeps a replica that has lost a forced quorum, a forced
	// promotion or a dispute, until an administrator adopts or discards it.
	ProblemReplicaSetAside ProblemCode = "replica.set-aside"
	// ProblemVolumeUnrecorded means that nodes have the data of a volume that is not in the cluster state, until an
	// administrator recovers it.
	ProblemVolumeUnrecorded ProblemCode = "volume.unrecorded"
	// ProblemNodeStorageUnmounted means that the disk that held a node's storage.dir is not mounted, or
	// a later mount hides its replicas, so the node neither opens nor creates replicas.
	ProblemNodeStorageUnmounted ProblemCode = "node.storage-unmounted"
	// ProblemNodeVolumeDiskFailing means that a test write to the node's storage.dir has failed or hangs, so its
	// replicas may be lost although they count as in sync.
	ProblemNodeVolumeDiskFailing ProblemCode = "node.volume-disk-failing"
	// ProblemVolumeUnflushedWritesLost means that all in-sync replicas of a volume have lost power or failed a
	// flush in about the last 15 minutes, so a host that kept running gets an error for its next flush. It is advice.
	ProblemVolumeUnflushedWritesLost ProblemCode = "volume.unflushed-writes-lost"
)
