package voters

import (
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
)

// Half describes the other partition in a split brain.
type Half struct {
	Node    string    `json:"node"` // the node through which it was detected
	Life    uint64    `json:"life"`
	Term    uint64    `json:"term,omitempty"`
	Index   uint64    `json:"index,omitempty"`
	Changed time.Time `json:"changed,omitzero"` // when its Raft log was last written
	Members []string  `json:"members,omitempty"`
	Met     time.Time `json:"met"`
	Since   time.Time `json:"since,omitzero"` // see Standing.Since
	// NewKeys reports that the other partition has replaced the keys of this one. Such a partition
	// does not stop.
	NewKeys bool `json:"new_keys,omitempty"`
}

// String returns the nodes of the partition and the position of its Raft log.
func (h Half) String() string {
	who := strings.Join(h.Members, ", ")
	if who == "" {
		who = h.Node
	}
	s := fmt.Sprintf("%s: incarnation %d", who, h.Life)
	if h.Index > 0 {
		s += fmt.Sprintf(", entry %d/%d", h.Term, h.Index)
	}
	if !h.Changed.IsZero() {
		s += ", configuration last changed " + h.Changed.UTC().Format(time.DateTime) + "Z"
	}
	return s
}

// Half returns the partition that s reports, as seen from the other partition.
func (s Log) Half(node string, met time.Time) Half {
	return Half{Node: node, Life: s.Life, Term: s.Term, Index: s.Index, Changed: s.Changed, Members: s.Members,
		Met: met.UTC(), Since: s.Since}
}

// Half returns this node's partition in the form that package race uses.
func (s *Standing) Half(lives bool) race.Half {
	h := race.Half{Life: s.Incarnation, Lives: lives}
	if s.Other != nil {
		h.Apart, h.Other = true, s.Other.Life
	}
	return h
}

// Race returns the reporting node's partition in the form that package race uses.
func (s Log) Race() race.Half {
	st := Standing{State: race.State{Incarnation: s.Life}, Other: s.Other}
	return st.Half(s.Quorate)
}

// Apart returns the problem that status reports in both partitions of a split brain.
func Apart(other, own *Half) api.Problem {
	if other.NewKeys {
		return api.Problem{Severity: api.HealthNoQuorum, What: "the cluster continues in another history with newer keys: this node has stopped",
			Cause: fmt.Sprintf("the other history is %s; this one is %s. This node cannot rejoin with its old keys", other, own),
			Action: "let this node forget the cluster, remove it on " + other.Node + " if it is listed there, and join it again; " +
				"to keep this history instead, switch off all nodes of the other one and run clusteradm cluster force-quorum here",
			Command: "clusteradm leave --force"}
	}
	const halves = "this cluster is in two halves, and both went on after a quorum by force: "
	what := halves + "neither serves anything now"
	cause := fmt.Sprintf("the other half is %s; this one is %s. What was written or changed on one side since they "+
		"parted is missing on the other", other, own)
	action := "choose the half whose data and settings stay, and run this on a node of it; the other half then gives up " +
		"what is only there"
	if other.Index > 0 && len(other.Members) == 0 { // a release without split-brain detection reports no members
		what = halves + "this one has stopped"
		action = "the program of " + other.Node + " is older and does not stop: switch that half off, and upgrade it " +
			"before it starts again; then " + action
	}
	return api.Problem{Severity: api.HealthNoQuorum, What: what, Cause: cause, Action: action,
		Command: "clusteradm cluster force-quorum"}
}

// Log is a node's report of its history: the position of its Raft log and the cluster incarnation
// that the log belongs to.
type Log struct {
	Term    uint64 `json:"term"`
	Index   uint64 `json:"index"`
	Life    uint64 `json:"life"`
	Racing  bool   `json:"racing"` // the node has left Raft until a tiebreak is decided
	Quorate bool   `json:"quorate"`
	// Nodes of the first release do not report the following fields.
	Changed time.Time `json:"changed,omitzero"`  // when the last entry was written
	Members []string  `json:"members,omitempty"` // the active members
	Other   *Half     `json:"other,omitempty"`   // set if a split brain has stopped both partitions
	Since   time.Time `json:"since,omitzero"`    // see Standing.Since
}

// Newer reports whether s is further ahead than o, by cluster incarnation, then term, then index.
func (s Log) Newer(o Log) bool {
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
func (s *Standing) ByForce() bool { return s.Next != s.Incarnation+1 || s.Arbiter.Address == "" }

// Later is a node's report that the cluster is in a later incarnation.
type Later struct {
	Node string
	Life uint64
	// Believed reports that Node was probed and can be trusted, even if it is not a member.
	Believed bool
}
