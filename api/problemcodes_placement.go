package api

// These are the codes of the problems and the advice about the placement of replicas.
const (
	// ProblemClusterSelfHealingOff means that the cluster was upgraded from a release without
	// self-healing, and no administrator has turned self-healing on or off yet.
	ProblemClusterSelfHealingOff ProblemCode = "cluster.self-healing-off"
	// ProblemClusterSelfHealingPaused means that no lost replica is rebuilt, because more than half
	// of the storage nodes are down.
	ProblemClusterSelfHealingPaused ProblemCode = "cluster.self-healing-paused"
	// ProblemClusterRebuildBlocked means that lost replicas cannot be rebuilt, because no node can take
	// them or has enough free space.
	ProblemClusterRebuildBlocked ProblemCode = "cluster.rebuild-blocked"
	// ProblemClusterSharedFailureDomain means that replicas of a volume are in the same zone or rack,
	// although a node elsewhere could hold one of them.
	ProblemClusterSharedFailureDomain ProblemCode = "cluster.shared-failure-domain"
	// ProblemClusterRebalancing means that a rebalance is in progress.
	ProblemClusterRebalancing ProblemCode = "cluster.rebalancing"
	// ProblemNodeEvacuating means that a node is being evacuated and still has replicas.
	ProblemNodeEvacuating ProblemCode = "node.evacuating"
)
