package api

// These are the codes of the problems of the whole cluster.
const (
	// ProblemClusterNoQuorum means that the responding node cannot reach a Raft leader.
	ProblemClusterNoQuorum ProblemCode = "cluster.no-quorum"
	// ProblemClusterMigrationWaiting means that the responding node has the state of an older release,
	// and waits until the other members run this version or are named as stopped.
	ProblemClusterMigrationWaiting ProblemCode = "cluster.migration-waiting"
	// ProblemClusterMigrationStep means that the migration from an older release has left a step to
	// the operator.
	ProblemClusterMigrationStep ProblemCode = "cluster.migration-step"
	// ProblemClusterSplitBrain means that two partitions of the cluster kept running, usually
	// after a forced quorum, and I/O is suspended until an operator chooses one.
	ProblemClusterSplitBrain ProblemCode = "cluster.split-brain"
	// ProblemClusterSuperseded means that another partition of the cluster has continued with newer
	// keys, so the responding node has stopped.
	ProblemClusterSuperseded ProblemCode = "cluster.superseded"
	// ProblemClusterSingleVoter means that only one node votes because fewer than three nodes are
	// eligible.
	ProblemClusterSingleVoter ProblemCode = "cluster.single-voter"
	// ProblemClusterVotersPending means that fewer than three nodes vote, and the nodes that have
	// just joined will become voters automatically.
	ProblemClusterVotersPending ProblemCode = "cluster.voters-pending"
	// ProblemClusterNoArbiter means that a two-node cluster has no arbiter, so the loss of a voter
	// stops it.
	ProblemClusterNoArbiter ProblemCode = "cluster.no-arbiter"
	// ProblemClusterArbiterUnavailable means that the arbiter cannot break a tie now, so the loss
	// of either voter stops the cluster.
	ProblemClusterArbiterUnavailable ProblemCode = "cluster.arbiter-unavailable"
	// ProblemClusterArbiterUnreliable means that requests to the arbiter are repeatedly slow or fail.
	ProblemClusterArbiterUnreliable ProblemCode = "cluster.arbiter-unreliable"
	// ProblemClusterRunningAlone means that one node of a two-node cluster with an arbiter is
	// running as the only voter.
	ProblemClusterRunningAlone ProblemCode = "cluster.running-alone"
	// ProblemClusterEvenVoters means that the number of voters is even, which tolerates no more
	// failures than one voter fewer.
	ProblemClusterEvenVoters ProblemCode = "cluster.even-voters"
	// ProblemClusterZoneHasMajority means that one zone has a majority of the voters, so its loss also
	// stops the nodes in the other zones. It is advice.
	ProblemClusterZoneHasMajority ProblemCode = "cluster.zone-has-majority"
	// ProblemClusterQuorumAtRisk means that voters are down, and the loss of another voter stops
	// the cluster.
	ProblemClusterQuorumAtRisk ProblemCode = "cluster.quorum-at-risk"
	// ProblemClusterClocksDiffer means that the clocks of the nodes differ by more than a minute
	// and no majority of them agrees.
	ProblemClusterClocksDiffer ProblemCode = "cluster.clocks-differ"
	// ProblemClusterKeyRotationWaiting means that a key rotation cannot finish because nodes are
	// down.
	ProblemClusterKeyRotationWaiting ProblemCode = "cluster.key-rotation-waiting"
)

// These are the codes of the problems of one node.
const (
	// ProblemNodeSuspect means that the node has stopped renewing its lease but has not been
	// evicted yet.
	ProblemNodeSuspect ProblemCode = "node.suspect"
	// ProblemNodeLost means that the node was evicted and has not been fenced yet.
	ProblemNodeLost ProblemCode = "node.lost"
	// ProblemNodeFenced means that the node was fenced and has not rejoined the cluster.
	ProblemNodeFenced ProblemCode = "node.fenced"
	// ProblemNodeStopped means that the node was shut down cleanly and has not rejoined the
	// cluster.
	ProblemNodeStopped ProblemCode = "node.stopped"
	// ProblemNodeKeptOut means that the node was fenced and may not rejoin until an operator
	// unfences it.
	ProblemNodeKeptOut ProblemCode = "node.kept-out"
	// ProblemNodeUnfencePending means that the node has not been unfenced on all of its fence
	// devices.
	ProblemNodeUnfencePending ProblemCode = "node.unfence-pending"
	// ProblemNodeResetPending means that the lease of the node has expired and its watchdog is
	// about to reset it.
	ProblemNodeResetPending ProblemCode = "node.reset-pending"
	// ProblemNodeManualFenceOnly means that the node shares data on disks of another array and has no
	// fence method, so its fence needs an operator.
	ProblemNodeManualFenceOnly ProblemCode = "node.manual-fence-only"
	// ProblemNodeSelfFencingFailed means that the watchdog or SBD does not work on the node as
	// configured.
	ProblemNodeSelfFencingFailed ProblemCode = "node.self-fencing-failed"
	// ProblemNodeUnknownInitiator means that the node has an iSCSI session under an initiator name
	// that target-level fencing would not block.
	ProblemNodeUnknownInitiator ProblemCode = "node.unknown-initiator"
	// ProblemNodeHeuristicsFailing means that the quorum disk heuristics of the node score less
	// than the required minimum.
	ProblemNodeHeuristicsFailing ProblemCode = "node.heuristics-failing"
	// ProblemNodeRaftLogMissing means that the responding node has no Raft log, so it has no quorum
	// and does not know the voters.
	ProblemNodeRaftLogMissing ProblemCode = "node.raft-log-missing"
	// ProblemNodeRaftLagging means that the node is not keeping up with the Raft log.
	ProblemNodeRaftLagging ProblemCode = "node.raft-lagging"
	// ProblemNodeNoHeartbeats means that the Raft heartbeats of the leader do not reach the node,
	// which is a voter.
	ProblemNodeNoHeartbeats ProblemCode = "node.no-heartbeats"
	// ProblemNodeLeaderTaskStuck means that a periodic task of the node, which is the leader, makes
	// no progress.
	ProblemNodeLeaderTaskStuck ProblemCode = "node.leader-task-stuck"
	// ProblemNodeAddressMissing means that no interface of the node has an address on which it should
	// listen for other nodes. The node waits for the address, and does not use another network.
	ProblemNodeAddressMissing ProblemCode = "node.address-missing"
	// ProblemNodeListenOutdated means that a worker or the kernel's lock manager listens on another
	// address than the node's configuration gives.
	ProblemNodeListenOutdated ProblemCode = "node.listen-outdated"
	// ProblemNodePortUnreachable means that another node cannot connect to a port on which clusterd
	// listens on this node.
	ProblemNodePortUnreachable ProblemCode = "node.port-unreachable"
	// ProblemNodeLinkFailed means that one of the node's two cluster networks is dead, loses packets
	// or is slow. The other network carries the traffic.
	ProblemNodeLinkFailed ProblemCode = "node.link-failed"
	// ProblemNodeLinkMTU means that a network link of the node passes small packets but drops
	// full-size ones (an MTU black hole).
	ProblemNodeLinkMTU ProblemCode = "node.link-mtu"
	// ProblemNodeLinkDegraded means that a network link of the node is slow, loses packets or is
	// flapping.
	ProblemNodeLinkDegraded ProblemCode = "node.link-degraded"
	// ProblemNodeDLMUnreachable means that the kernel lock manager (DLM) of another node has no
	// connection to this node.
	ProblemNodeDLMUnreachable ProblemCode = "node.dlm-unreachable"
	// ProblemNodeWorkerStarting means that the node has just joined, and a worker process is not
	// running yet.
	ProblemNodeWorkerStarting ProblemCode = "node.worker-starting"
	// ProblemNodeWorkerDown means that a worker process of the node has exited or cannot start.
	ProblemNodeWorkerDown ProblemCode = "node.worker-down"
	// ProblemNodeWorkerNotServing means that a worker process of the node is running but has been
	// out of service for several seconds.
	ProblemNodeWorkerNotServing ProblemCode = "node.worker-not-serving"
	// ProblemNodeWorkerError means that a worker process of the node cannot apply the cluster's
	// configuration.
	ProblemNodeWorkerError ProblemCode = "node.worker-error"
	// ProblemNodeProcessUnreliable means that the control process or a worker of the node is slow,
	// hangs or keeps restarting.
	ProblemNodeProcessUnreliable ProblemCode = "node.process-unreliable"
	// ProblemNodeDataDirFailing means that the disk that holds the node's data_dir and Raft log is slow
	// or returns errors.
	ProblemNodeDataDirFailing ProblemCode = "node.data-dir-failing"
	// ProblemNodeDataDirFull means that the filesystem that holds the node's data_dir and Raft log
	// is almost full.
	ProblemNodeDataDirFull ProblemCode = "node.data-dir-full"
	// ProblemNodeVolumeDiskFull means that the filesystem that holds the node's replicas is full.
	ProblemNodeVolumeDiskFull ProblemCode = "node.volume-disk-full"
	// ProblemNodeClockSkew means that the clock of the node differs by more than a minute from the
	// clocks of the majority.
	ProblemNodeClockSkew ProblemCode = "node.clock-skew"
	// ProblemNodeClockBeforeCertificate means that the clock of the node is set to a time before
	// its certificate became valid.
	ProblemNodeClockBeforeCertificate ProblemCode = "node.clock-before-certificate"
	// ProblemNodeCertificateExpiring means that the certificate of the node is due for renewal and
	// could not be renewed.
	ProblemNodeCertificateExpiring ProblemCode = "node.certificate-expiring"
	// ProblemNodeKeysOutdated means that the node was excluded from a key rotation and must be
	// removed and joined again.
	ProblemNodeKeysOutdated ProblemCode = "node.keys-outdated"
	// ProblemNodeVersionTooOld means that the version of clusterd on the node does not support the
	// active cluster format.
	ProblemNodeVersionTooOld ProblemCode = "node.version-too-old"
)

// These are the codes of the problems of one volume.
const (
	// ProblemVolumeDown means that no node can serve the volume until a node or its storage worker
	// returns, or an operator acts.
	ProblemVolumeDown ProblemCode = "volume.down"
	// ProblemVolumeFailingOver means that the primary cannot serve the volume and another in-sync
	// replica is about to take over.
	ProblemVolumeFailingOver ProblemCode = "volume.failing-over"
	// ProblemVolumeSuspended means that in-sync replicas of the volume are on running nodes, but
	// none of them may serve it.
	ProblemVolumeSuspended ProblemCode = "volume.suspended"
	// ProblemVolumeHung means that the disk of the volume's primary does not complete I/O.
	ProblemVolumeHung ProblemCode = "volume.hung"
	// ProblemVolumeSharedNotServed means that a volume on shared disks is not served until another
	// node takes it over.
	ProblemVolumeSharedNotServed ProblemCode = "volume.shared-not-served"
	// ProblemVolumeRollbackPending means that the volume is not served after a restore or a forced
	// quorum, because its authoritative replica has not been determined.
	ProblemVolumeRollbackPending ProblemCode = "volume.rollback-pending"
	// ProblemVolumeDegraded means that the volume is served, but a replica is out of sync or
	// unreachable and will be resynchronized automatically.
	ProblemVolumeDegraded ProblemCode = "volume.degraded"
	// ProblemVolumeReplicaFailed means that a replica of the volume is out of sync because its disk
	// has failed, hangs or is full.
	ProblemVolumeReplicaFailed ProblemCode = "volume.replica-failed"
	// ProblemVolumeResyncBlocked means that a replica cannot be resynchronized because the primary
	// cannot read a part of the volume.
	ProblemVolumeResyncBlocked ProblemCode = "volume.resync-blocked"
	// ProblemVolumeResyncFailing means that several attempts to resynchronize a replica have failed
	// without progress.
	ProblemVolumeResyncFailing ProblemCode = "volume.resync-failing"
	// ProblemVolumeSlowDisk means that the disk of one replica is much slower than those of the others.
	ProblemVolumeSlowDisk ProblemCode = "volume.slow-disk"
	// ProblemVolumeReplicaMissing means that the volume has fewer replicas than before a node was
	// lost, and a node is available or awaited for a new replica.
	ProblemVolumeReplicaMissing ProblemCode = "volume.replica-missing"
	// ProblemVolumeUnreachable means that a host that uses the volume is running, but has no path to
	// the volume's primary.
	ProblemVolumeUnreachable ProblemCode = "volume.unreachable"
	// ProblemVolumeFull means that writes to the volume fail, because its disk is full.
	ProblemVolumeFull ProblemCode = "volume.full"
	// ProblemVolumeReplacementWaits means that a replaced replica stays, because a host or the
	// volume's group still needs it. It is advice.
	ProblemVolumeReplacementWaits ProblemCode = "volume.replacement-waits"
	// ProblemTargetNoPrimaryPath means that a host is logged in only to standby nodes of a volume that
	// it is not known to use. It is advice.
	ProblemTargetNoPrimaryPath ProblemCode = "target.no-primary-path"
	// ProblemTargetNoStandbyPath means that a host would lose a replicated volume in a failover. It is
	// advice.
	ProblemTargetNoStandbyPath ProblemCode = "target.no-standby-path"
	// ProblemTargetNoMultipath means that a host sends I/O to a standby path, and does not fail over to
	// its other paths. It is advice.
	ProblemTargetNoMultipath ProblemCode = "target.no-multipath"
	// ProblemTargetGroupSplit means that the volumes behind a floating address have different
	// primaries. It is advice while the leader is moving them together.
	ProblemTargetGroupSplit ProblemCode = "target.group-split"
	// ProblemTargetGroupNoStandby means that the volumes behind a floating address cannot fail over
	// together, because their replicas are on different nodes. It is advice.
	ProblemTargetGroupNoStandby ProblemCode = "target.group-no-standby"
	// ProblemTargetUnflushed means that a host writes to a write cache and never sends a flush. It is
	// advice.
	ProblemTargetUnflushed ProblemCode = "target.unflushed"
	// ProblemTargetDuplicateInitiator means that several hosts use one initiator name, and keep replacing
	// each other's session. It is advice.
	ProblemTargetDuplicateInitiator ProblemCode = "target.duplicate-initiator"
	// ProblemVolumeSecondWriter means that several initiators have written to a LUN that is not
	// marked as shared. It is advice.
	ProblemVolumeSecondWriter ProblemCode = "volume.second-writer"
	// ProblemVolumeBelowMinimum means that writes wait, because fewer replicas are in sync than the
	// volume requires.
	ProblemVolumeBelowMinimum ProblemCode = "volume.below-minimum"
	// ProblemVolumeSingleReplica means that the volume has only one replica, so the loss of that
	// node loses its data.
	ProblemVolumeSingleReplica ProblemCode = "volume.single-replica"
	// ProblemVolumeChecksumErrors means that blocks of the volume do not match their checksums. If
	// the volume has also lost a replica, it has the code of that problem instead.
	ProblemVolumeChecksumErrors ProblemCode = "volume.checksum-errors"
	// ProblemVolumeReplicasDiffer means that a verification found differences between the replicas
	// and cannot determine which replica is correct.
	ProblemVolumeReplicasDiffer ProblemCode = "volume.replicas-differ"
	// ProblemVolumeBlocksUnverified means that blocks did not match their checksums after a crash and
	// were accepted, because no replica had another version. It is advice, and lasts until an operator
	// accepts the blocks.
	ProblemVolumeBlocksUnverified ProblemCode = "volume.blocks-unverified"
	// ProblemVolumeBlocksDisputed means that the cluster cannot determine which of two versions of a
	// block is correct after a crash. Both are kept until an operator accepts one.
	ProblemVolumeBlocksDisputed ProblemCode = "volume.blocks-disputed"
	// ProblemVolumeCreating means that the volume has not been created on all of its nodes yet.
	ProblemVolumeCreating ProblemCode = "volume.creating"
	// ProblemVolumeRemoving means that the volume has not been removed from all of its nodes yet.
	ProblemVolumeRemoving ProblemCode = "volume.removing"
)
