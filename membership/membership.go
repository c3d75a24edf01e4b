// Package membership tracks which nodes are in the cluster, in which epoch, and whether the cluster
// has quorum. Its subpackages are:
//
//	fsm      the replicated state machine and its sub-machines
//	raftlog  the Raft log that feeds it, the cluster port and the choice of voters
//	pki      the cluster's CA, certificates and join tokens
//	gossip   hints about which nodes are reachable
//
// The package makes no decisions about data, locks or services, and its process has no data path.
package membership
