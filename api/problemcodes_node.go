package api

// These are the codes of the problems that concern the membership of a node.
const (
	// ProblemNodeNoCluster means that the node has not created or joined a cluster yet.
	ProblemNodeNoCluster ProblemCode = "node.no-cluster"
	// ProblemNodeRefused means that the leader refuses to admit the node that reports the problem.
	ProblemNodeRefused ProblemCode = "node.refused"
	// ProblemNodeCloned means that more than one machine is running under the name of the node.
	ProblemNodeCloned ProblemCode = "node.cloned"
	// ProblemNodeFlapping means that the node was evicted too often and must wait before it rejoins.
	ProblemNodeFlapping ProblemCode = "node.flapping"
	// ProblemNodeHoldsResources means that an evicted node cannot rejoin, because it still has
	// mounts, lockspaces, sessions or services from before its eviction.
	ProblemNodeHoldsResources ProblemCode = "node.holds-resources"
	// ProblemNodeMembershipDiscarded means that the node must join again, because the cluster was
	// restored or its quorum was forced from a state that predates the node's join.
	ProblemNodeMembershipDiscarded ProblemCode = "node.membership-discarded"
)
