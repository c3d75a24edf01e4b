package voters

import (
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
)

// Partition describes the other partition in a split brain.
type Partition struct {
	Node    string    `json:"node"` // the node through which it was detected
	Life    uint64    `json:"life"`
	Term    uint64    `json:"term,omitempty"`
	Index   uint64    `json:"index,omitempty"`
	Changed time.Time `json:"changed,omitzero"` // when its Raft log was last written
	Members []string  `json:"members,omitempty"`
	Met     time.Time `json:"met"`
	Since   time.Time `json:"since,omitzero"` // see QuorumState.Since
	// NewKeys reports that the other partition has replaced the keys of this one. Such a partition
	// does not stop.
	NewKeys bool `json:"new_keys,omitempty"`
	// Written is when a replica on Node was last written.
	Written time.Time `json:"written,omitzero"`
}

// String returns the nodes of the partition and the position of its Raft log.
func (h Partition) String() string {
	who := strings.Join(h.Members, ", ")
	if who == "" {
		who = h.Node
	}
	s := fmt.Sprintf("%s: cluster incarnation %d", who, h.Life)
	if h.Index > 0 {
		s += fmt.Sprintf(", Raft term %d, index %d", h.Term, h.Index)
	}
	if !h.Changed.IsZero() {
		s += ", configuration last changed " + h.Changed.UTC().Format(time.DateTime) + "Z"
	}
	if !h.Written.IsZero() {
		s += ", replicas on " + h.Node + " last written " + h.Written.UTC().Format(time.DateTime) + "Z"
	}
	return s
}

// Partition returns the partition that s reports, as seen from the other partition.
func (s LogReport) Partition(node string, met time.Time) Partition {
	return Partition{Node: node, Life: s.Life, Term: s.Term, Index: s.Index, Changed: s.Changed, Members: s.Members,
		Met: met.UTC(), Since: s.Since, Written: s.Written}
}

// Partition returns this node's partition in the form that package race uses.
func (s *QuorumState) Partition(lives bool) race.Half {
	h := race.Half{Life: s.Incarnation, Lives: lives}
	if s.Other != nil {
		h.Apart, h.Other = true, s.Other.Life
	}
	return h
}

// Race returns the reporting node's partition in the form that package race uses.
func (s LogReport) Race() race.Half {
	st := QuorumState{State: race.State{Incarnation: s.Life}, Other: s.Other}
	return st.Partition(s.Quorate)
}

// SplitBrainProblem returns the problem that status reports in both partitions of a split brain.
func SplitBrainProblem(other, own *Partition) api.Problem {
	x := api.Problem{Severity: api.HealthNoQuorum, Code: api.ProblemClusterSplitBrain, Kind: "cluster"}
	x.Cause = fmt.Sprintf("the other partition is (%s), and this partition is (%s). ", other, own)
	if other.NewKeys {
		x.Code = api.ProblemClusterSuperseded
		x.What = "another partition of the cluster has continued with newer keys; this node has stopped"
		x.Cause += "This node cannot rejoin with its old keys"
		x.Action = "make this node leave the cluster, remove it on " + other.Node + " if it is listed there, " +
			"and join it again; to keep this partition instead, power off all nodes of the other partition " +
			"and run clusteradm cluster recover here"
		x.Command = "clusteradm leave --force"
		return x
	}
	const splitBrain = "split brain: two partitions kept running after a forced quorum; "
	x.What = splitBrain + "I/O is suspended in both"
	x.Cause += "Each partition is missing the writes and configuration changes that the other has made since the split"
	x.Action = "choose the partition whose data and configuration you want to keep, and force quorum on one of its " +
		"nodes; changes that exist only in the other partition are discarded"
	x.Command = "clusteradm cluster recover"
	if other.Index > 0 && len(other.Members) == 0 { // a release without split-brain detection reports no members
		x.What = splitBrain + "I/O is suspended in this partition"
		x.Action = other.Node + " runs an older version that does not stop after a split brain, so power off its " +
			"partition and upgrade it before it starts again; then " + x.Action
	}
	return x
}

// LogReport is a node's report of its history: the position of its Raft log and the cluster incarnation
// that the log belongs to.
type LogReport struct {
	Term    uint64 `json:"term"`
	Index   uint64 `json:"index"`
	Life    uint64 `json:"life"`
	Racing  bool   `json:"racing"` // the node has left Raft until a tiebreak is decided
	Quorate bool   `json:"quorate"`
	// Nodes of the first release do not report the following fields.
	Changed time.Time  `json:"changed,omitzero"`  // when the last entry was written
	Members []string   `json:"members,omitempty"` // the active members
	Other   *Partition `json:"other,omitempty"`   // set if a split brain has stopped both partitions
	Since   time.Time  `json:"since,omitzero"`    // see QuorumState.Since
	Written time.Time  `json:"written,omitzero"`  // when a replica on the node was last written
}

// Newer reports whether s is further ahead than o, by cluster incarnation, then term, then index.
func (s LogReport) Newer(o LogReport) bool {
	if s.Life != o.Life {
		return s.Life > o.Life
	}
	if s.Term != o.Term {
		return s.Term > o.Term
	}
	return s.Index > o.Index
}

// ByForce reports whether the Raft log that replaces this node's log may not be a continuation of
// it. Only a tiebreak at an arbiter guarantees a continuation.
func (s *QuorumState) ByForce() bool { return s.Next != s.Incarnation+1 || s.Arbiter.Address == "" }

// LaterIncarnation is a node's report that the cluster is in a later incarnation.
type LaterIncarnation struct {
	Node string
	Life uint64
	// Believed reports that Node was probed and can be trusted, even if it is not a member.
	Believed bool
}
