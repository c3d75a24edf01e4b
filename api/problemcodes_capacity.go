package api

// These are the codes of the problems that concern the disk space of a node, a volume or a tenant.
const (
	// ProblemNodeVolumeDiskFilling means that the filesystem that holds the node's replicas has
	// reached the fill level of storage.warn_percent.
	ProblemNodeVolumeDiskFilling ProblemCode = "node.volume-disk-filling"
	// ProblemNodeDataDirFilling means that the filesystem that holds the node's data_dir, and no
	// replicas, has reached the fill level of storage.warn_percent.
	ProblemNodeDataDirFilling ProblemCode = "node.data-dir-filling"
	// ProblemVolumeNotReserved means that a replica of a reserved volume could not allocate its disk
	// space, so writes can fail when the disk is full.
	ProblemVolumeNotReserved ProblemCode = "volume.not-reserved"
	// ProblemNodeOverprovisioned means that the replicas on the node are larger in total than their
	// filesystem, so hosts can fill it. It is advice.
	ProblemNodeOverprovisioned ProblemCode = "node.overprovisioned"
	// ProblemClusterReplicasOnSystemDisk means that a storage node keeps its replicas on the filesystem
	// of the operating system, usually because its data disk was never mounted. It is advice.
	ProblemClusterReplicasOnSystemDisk ProblemCode = "cluster.replicas-on-system-disk"
	// ProblemTenantOverAllowance means that the snapshots and deleted volumes of a tenant exceed their
	// allowance. The excess counts against the quota, and a full disk takes from this tenant first.
	ProblemTenantOverAllowance ProblemCode = "tenant.over-allowance"
)
