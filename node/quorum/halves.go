package quorum

import (
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
)

// Half is the other one of two clusters that were one.
type Half struct {
	Node    string    `json:"node"` // of it, which was met
	Life    uint64    `json:"life"`
	Term    uint64    `json:"term,omitempty"`
	Index   uint64    `json:"index,omitempty"`
	Changed time.Time `json:"changed,omitzero"` // when its log was last written to
	Members []string  `json:"members,omitempty"`
	Met     time.Time `json:"met"`
	Since   time.Time `json:"since,omitzero"` // standing.Since
	// NewKeys reports that the other half has replaced the keys of this one. It does not stop.
	NewKeys bool `json:"new_keys,omitempty"`
}

// String names the half and how far it has come.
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

// Half is what a log says of itself, as its others see it.
func (s Log) Half(node string, met time.Time) Half {
	return Half{Node: node, Life: s.Life, Term: s.Term, Index: s.Index, Changed: s.Changed, Members: s.Members,
		Met: met.UTC(), Since: s.Since}
}

// Half is this node as package race sees it.
func (s *Standing) Half(lives bool) race.Half {
	h := race.Half{Life: s.Incarnation, Lives: lives}
	if s.Other != nil {
		h.Apart, h.Other = true, s.Other.Life
	}
	return h
}

// Race is the same of another node.
func (s Log) Race() race.Half {
	st := Standing{State: race.State{Incarnation: s.Life}, Other: s.Other}
	return st.Half(s.Quorate)
}

// Apart is what status says in both halves.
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
	if other.Index > 0 && len(other.Members) == 0 { // a release that does not know of halves says no members
		what = halves + "this one has stopped"
		action = "the program of " + other.Node + " is older and does not stop: switch that half off, and upgrade it " +
			"before it starts again; then " + action
	}
	return api.Problem{Severity: api.HealthNoQuorum, What: what, Cause: cause, Action: action,
		Command: "clusteradm cluster force-quorum"}
}

// Log is how much the log of a node knows, and of which cluster it is.
type Log struct {
	Term    uint64 `json:"term"`
	Index   uint64 `json:"index"`
	Life    uint64 `json:"life"`
	Racing  bool   `json:"racing"` // it takes no part in the log until a race is decided
	Quorate bool   `json:"quorate"`
	// Nodes of the first release do not say the following.
	Changed time.Time `json:"changed,omitzero"`  // when the last entry was written
	Members []string  `json:"members,omitempty"` // that are in
	Other   *Half     `json:"other,omitempty"`   // it has met another cluster of the same nodes, and both stand still
	Since   time.Time `json:"since,omitzero"`    // standing.Since
}

// Newer tells whether s knows more than o.
func (s Log) Newer(o Log) bool {
	if s.Life != o.Life {
		return s.Life > o.Life
	}
	if s.Term != o.Term {
		return s.Term > o.Term
	}
	return s.Index > o.Index
}

// ByForce tells whether the log for which this node's is set aside need not be its
// continuation: only an arbiter grants that.
func (s *Standing) ByForce() bool { return s.Next != s.Incarnation+1 || s.Arbiter.Address == "" }

// Later is a member's word that the cluster is in a later incarnation.
type Later struct {
	Node string
	Life uint64
	// Believed reports that Node was asked and can be believed, even if it is not a member.
	Believed bool
}
