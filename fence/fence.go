// Package fence is the root of the fencing packages, which stop an evicted node and confirm that it
// has stopped. An evicted node incarnation is fenced when evidence shows that it can no longer
// reach shared data. Only then is anything recovered (SAFETY §3).
//
// The open fences, the running attempts and the history are part of the replicated state
// (membership/fsm/fencing). This tree holds the methods: manual confirmation, target-level fencing,
// ClusterLabs agents and sbd. The decision to evict a node is made in membership, and the order of
// recovery is determined in node/.
package fence

import "github.com/blockhouse-san/blockhouse/membership/fsm"

// ErrNoOpenFence is returned for a request to acknowledge or run a fence that is not open (exit
// code 9). An acknowledgment given in advance would otherwise apply to a later failure that no
// operator has examined.
var ErrNoOpenFence error = fsm.ErrNoOpenFence
