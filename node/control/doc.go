// Package control implements the control process of a node. It opens and closes the node's cluster
// membership, based on its identity and Raft log, and serves the API. It has no data path, so busy
// disks and networks cannot starve Raft (see the measurements in docs/design/decisions.md).
//
//	Daemon    owns everything; serves the local API even before the node is a member
//	member    a node that belongs to a cluster; provides localnode.Host to the features
//	features  one entry per feature: its handlers, leader tasks and worker request handlers
//
// The features are in the packages below node/feature. ARCHITECTURE.md shows their layering.
//
// Lock order: member.mu is taken before the locks of the features. No lock is held during I/O.
package control
