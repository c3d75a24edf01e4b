package ipc

import (
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// Lockspace is the prefix of all request kinds of the locks worker. A kind consists of this prefix
// and a kind from dlm/control (join, stopped, ...), or is one of the constants below.
const Lockspace = "lockspace."

// Requests of the locks worker that do not correspond to a Wish of dlm/control.
const (
	LocksLost     = Lockspace + "lost"      // the kernel's DLM has stopped permanently; Why has the reason
	LocksReplayed = Lockspace + "replayed"  // this node has replayed a filesystem journal
	LocksBeyond   = Lockspace + "beyond"    // this node writes to the object in Why, possibly on foreign disks
	LocksFenceAck = Lockspace + "fence-ack" // a local operator confirms that the node in Why is fenced
	LocksClaim    = Lockspace + "claim"     // a mount needs the claim of its disk; the body is a ClaimRequest
)

// CrashReadyFile is the file in the run directory that the control process creates when it has
// prepared the kernel for a GFS2 panic, or has failed to.
const CrashReadyFile = "crash-ready"

// ClaimRequest is the body of LocksClaim.
type ClaimRequest struct {
	Incarnation uint64        `json:"incarnation"` // of the node, as known to the worker
	Claim       api.DiskClaim `json:"claim"`
}

// LockspaceRequest is the body of a locks worker's requests.
type LockspaceRequest struct {
	Incarnation uint64 `json:"incarnation"` // of the node, as known to the worker
	Space       string `json:"space,omitempty"`
	Seq         uint64 `json:"seq,omitempty"`
	Why         string `json:"why,omitempty"`
	Journal     int    `json:"journal,omitempty"` // the journal that was replayed
	Done        bool   `json:"done,omitempty"`    // the replay succeeded
	// LUNs lists the NAA identifiers of all disks that store the object in Why, if all of them are
	// Blockhouse LUNs. Disks that this cluster's targets do not serve are called foreign.
	LUNs []string `json:"luns,omitempty"`
	// Initiators makes a LocksBeyond request a report of the node's initiator names.
	Initiators *Initiators `json:"initiators,omitempty"`
}

// Initiators describes how a machine logs in to targets. All names are normalized.
type Initiators struct {
	// Logins lists the kernel's sessions to the targets of any Blockhouse cluster.
	Logins []Login `json:"logins,omitempty"`
	// Configured lists the names under which open-iscsi would make a new login.
	Configured []string `json:"configured,omitempty"`
	// Addresses lists the machine's IP addresses, except for loopback addresses.
	Addresses []string `json:"addresses,omitempty"`
}

// Login identifies the sessions of one initiator to one target.
type Login struct {
	Target    string `json:"target"`
	Initiator string `json:"initiator"`
}

// LockRecoveries is a part of the Report.Detail of the locks worker.
type LockRecoveries struct {
	// Recovering lists the lockspaces whose latest start has not ended with a complete recovery.
	Recovering []string `json:"recovering,omitempty"`
}

// LocksWorkerTime returns how long a locks worker may take for a step, in a cluster whose leases last ttl. All other
// members of a lockspace are blocked while one of them has not stopped it (SAFETY §5.1).
func LocksWorkerTime(ttl time.Duration) time.Duration { return max(10*time.Second, 2*ttl) }
