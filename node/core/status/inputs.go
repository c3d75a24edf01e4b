package status

import (
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// A function that decides something takes the smallest of the input types in this file, so it cannot read a field that
// its caller has not filled. A caller either passes a part of a View, or calls the type's constructor, which needs
// every field. test/layers forbids any other way to create an input.

// LeaseInput is the input of the decisions that need only the reports of the nodes.
type LeaseInput struct {
	// Leases holds the lease of each node, with its latest report. It is nil except on the leader.
	Leases map[string]lease.Seen
}

// NewLeaseInput returns a LeaseInput.
func NewLeaseInput(leases map[string]lease.Seen) *LeaseInput { return &LeaseInput{leases} }

// ReplicaInput is the input of the decisions about the replicas of a volume, such as its recovery.
type ReplicaInput struct {
	LeaseInput
	Storage *storage.State
}

// NewReplicaInput returns a ReplicaInput.
func NewReplicaInput(leases map[string]lease.Seen, volumes *storage.State) *ReplicaInput {
	return &ReplicaInput{*NewLeaseInput(leases), volumes}
}

// VerificationInput is the input of the decisions that depend on the comparisons of replicas.
type VerificationInput struct {
	ReplicaInput
	// Differences holds the recorded differences between replicas, by the UUID of the volume.
	Differences map[string]Difference
}

// NewVerificationInput returns a VerificationInput.
func NewVerificationInput(replicas *ReplicaInput, differences map[string]Difference) *VerificationInput {
	return &VerificationInput{*replicas, differences}
}

// NodeInput is the input of the decisions that depend on which nodes are running, such as the placement of primaries.
type NodeInput struct {
	ReplicaInput
	Members *members.State
}

// NewNodeInput returns a NodeInput.
func NewNodeInput(leases map[string]lease.Seen, volumes *storage.State, nodes *members.State) *NodeInput {
	return &NodeInput{*NewReplicaInput(leases, volumes), nodes}
}

// SnapshotInput is the input of the leader's periodic decisions about snapshots.
type SnapshotInput struct {
	NodeInput
	Now time.Time // the leader's wall clock
}

// SnapshotInput returns the part of the view that the decisions about snapshots need.
func (p *View) SnapshotInput() *SnapshotInput { return &SnapshotInput{p.NodeInput, p.Now} }

// LinkInput is the input of the decisions about failed links between nodes.
type LinkInput struct {
	NodeInput
	Locks  *lockspace.State
	Leader string
	Voters []string
}

// NewLinkInput returns a LinkInput.
func NewLinkInput(nodes *NodeInput, locks *lockspace.State, leader string, voters []string) *LinkInput {
	return &LinkInput{*nodes, locks, leader, voters}
}

// LinkInput returns the part of the view that the decisions about links need.
func (p *View) LinkInput() *LinkInput {
	return NewLinkInput(&p.NodeInput, p.Locks, p.Raft.Leader, p.Raft.Voters)
}

// ErasureInput is the input of the erasure gate.
type ErasureInput struct {
	NodeInput
	Stale bool // the input is not confirmed by a leader
	// Differences holds the recorded differences between replicas, by the UUID of the volume.
	Differences map[string]Difference
	// Unverified holds the UUIDs of the volumes with recorded unverified blocks.
	Unverified map[string]struct{}
	// ErasurePause is set while automatic erasure is paused after a restore or a forced quorum.
	ErasurePause *erasure.Pause
}

// NewErasureInput returns the ErasureInput of a leader, which is not stale.
func NewErasureInput(nodes *NodeInput, differences map[string]Difference, unverified map[string]struct{},
	pause *erasure.Pause) *ErasureInput {
	return &ErasureInput{*nodes, false, differences, unverified, pause}
}

// VerificationInput returns the part of p that the decisions about comparisons need.
func (p *ErasureInput) VerificationInput() *VerificationInput {
	return NewVerificationInput(&p.ReplicaInput, p.Differences)
}

// RelocationInput is the input of the decisions that move or replace replicas. It has no constructor, because those
// decisions need a View that the leader has confirmed.
type RelocationInput struct {
	ErasureInput
	Format  uint32 // active cluster format
	History []fencing.Record
	// Drained holds the start of the drain of each drained node, by node name.
	Drained map[string]time.Time
	// Stopping is the set of nodes that have just announced a shutdown. It is set only on the leader.
	Stopping map[string]bool
	// NodeLabels holds the labels of each node, by node name.
	NodeLabels map[string]api.Labels
	// Replacements describes the lost nodes that an operator is replacing.
	Replacements Replacements
	// Restored holds the volumes, by UUID, whose authoritative replica has not been determined yet.
	Restored map[string]recovery.Verdict
}
