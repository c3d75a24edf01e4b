// Package status computes the cluster's status from a View, a point-in-time view that the
// control process collects. All computations are pure, and the package queries nothing itself.
//
// Each kind of object has one file, which computes its API document and its problems. A feature
// that is a feature.Feature keeps both next to its handlers instead.
package status

import (
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	fsmpr "github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// View is a point-in-time view of everything that the status is computed from. The control process builds
// the only complete one. A decision takes one of the smaller input types instead (inputs.go).
type View struct {
	RelocationInput
	Node    string // the responding node
	Version string
	Index   uint64
	Profile string
	Fences  []fencing.Open
	// FenceWhy holds what each open fence is waiting for, by node. It is set only on the leader.
	FenceWhy map[string]string
	Held     map[string]fencing.Held
	Reserved *fsmpr.State
	Locks    *lockspace.State
	Raft     Raft
	Life     uint64 // cluster incarnation
	Wanted   int    // desired number of voters
	Arbiter  *api.Arbiter
	Race     string
	// RequiredFormat is the cluster format that a node must support to take part in the cluster.
	RequiredFormat uint32
	// Tried describes the addresses at which this node tries to reach the other nodes.
	Tried string
	// Admission describes which nodes are refused admission, and why.
	Admission Admission
	Keys      Keys
	// Apart reports a split brain, in which another partition of the same nodes kept running. It is
	// nil if there is none.
	Apart *api.Problem
	// Standby is the set of nodes that an operator has put in standby.
	Standby map[string]bool
	// FencesPrograms is the result of the function with that name. It is set only on the leader.
	FencesPrograms map[string]bool
	// SelfHealing is set if lost replicas are rebuilt automatically.
	SelfHealing bool
	// CutOff holds the running hosts that have no path to the primary of a volume that they use, by volume
	// UUID. It is set only on the leader.
	CutOff map[string][]string
	// Passes holds the recorded scrubs and comparisons, by PassID.
	Passes map[string]Pass
	// Disks holds the state of each node on the quorum disk, by node name.
	Disks map[string]*api.QuorumDisk
	Hangs []Failure // leader tasks that are stuck
	Ills  map[string]NodeHealth
	// Findings and Unreached hold the results of the responding node's own probes, which need no leader.
	Findings  []Finding
	Unreached []lease.Unreached
	// Hears lists the voters that the leader's heartbeats reach.
	Hears []string
	// Resets is the time left until this node resets itself, or 0 if no reset is pending.
	Resets time.Duration
	// Now is the wall clock. It is set only on the leader.
	Now time.Time
}

// Raft holds the Raft configuration and state.
type Raft struct {
	Leader    string
	Voters    []string
	NonVoters []string
	Term      uint64
	Commit    uint64
	// Unapplied is the number of log entries after the last Raft snapshot, on a node that has had
	// no quorum since it started. Such a node cannot apply them, so its state is the snapshot's.
	Unapplied uint64
}

// Of computes the status document. The functions in more supply the problems of features that have
// their own feature.Feature.
func Of(p View, more ...func(View) []api.Problem) api.Status {
	s := api.Status{APIVersion: api.Version, Stale: p.Stale, Cluster: p.Members.Name, UUID: p.Members.UUID,
		Node: p.Node, Version: p.Version, Epoch: p.Members.Epoch, View: p.Members.View, Index: p.Index,
		Problems: []api.Problem{}}
	s.Format = Format(p)
	s.Nodes = Nodes(p)
	s.Quorum = Quorum(p, s.Nodes)
	s.Volumes = Volumes(p)
	s.Targets = targetsOf(p, s.Volumes)
	s.LUNs, s.Fences = lunsOf(s.Targets), Fences(p)
	s.Problems = problemsOf(p, &s)
	s.Advice = append(s.Advice, maintenanceAdvice(s.Nodes)...)
	s.Advice = append(s.Advice, zoneAdvice(&s)...)
	for _, problems := range more {
		for _, x := range problems(p) {
			if x.Severity == api.HealthOK {
				s.Advice = append(s.Advice, x)
			} else {
				s.Problems = append(s.Problems, x)
			}
		}
	}
	s.Problems, s.Advice = withoutScratch(p.Storage, s.Problems), withoutScratch(p.Storage, s.Advice)
	for _, list := range [][]api.Problem{s.Problems, s.Advice} {
		for i := range list {
			list[i].CommandAction = api.ActionOf(list[i].Command)
		}
	}
	s.Health = HealthOf(s.Problems)
	return s
}

// Admission describes the nodes that are refused admission. The feature that admits nodes supplies
// the advice.
type Admission struct {
	Refused  bool // the leader refuses this node
	Problems []api.Problem
	// HeldOut explains, for each flapping node, why it has not been readmitted yet.
	HeldOut map[string]api.Problem
	// Doubles lists, by node name, the addresses of the machines that run under the same name.
	Doubles map[string][]string
}

// problems is a list of problems to show to the operator.
type problems []api.Problem

// wholeCluster is the object name of a problem that affects the whole cluster.
const wholeCluster = ""

// add appends x as a problem with the given code. The code determines the kind of the affected
// object, and name is the name of that object, or wholeCluster. Every problem of this package is
// built here, so that none is without a code.
func (out *problems) add(code api.ProblemCode, name string, x api.Problem) {
	x.Code, x.Name = code, name
	x.Kind, _, _ = strings.Cut(string(code), ".")
	*out = append(*out, x)
}

// problemsOf collects the problems of all kinds of object. Root causes come before the problems
// that they explain.
func problemsOf(p View, s *api.Status) []api.Problem {
	if p.Apart != nil { // all other problems follow from it, and their advice would be wrong
		return []api.Problem{*p.Apart}
	}
	out := []api.Problem{}
	for _, l := range [][]api.Problem{
		ownClockProblem(p),
		p.Admission.Problems,
		unknownInitiatorProblems(s.Nodes, p.Members, p.Leases, p.FencesPrograms),
		sharedInitiatorProblems(p.Members),
		noQuorumProblems(p, s),
		resetProblems(p),
		stuckTaskProblems(p),
		networkProblems(p),
		linkQualityProblems(p),
		portProblems(p, s.Nodes),
		findingProblems(p),
		nodeHealthProblems(p, s.Nodes),
		clockProblems(p, s.Nodes),
		certificateProblems(p, s.Nodes),
		keyProblems(p),
		excludedFromRotationProblem(p),
	} {
		out = append(out, l...)
	}
	if p.Raft.Unapplied > 0 {
		// The snapshot may be months old. Its problems may be long solved, and their advice, such
		// as removing a node, would do harm.
		return out
	}
	return append(out, slices.Concat(nodeProblems(p, s), voteProblems(s), volumeProblems(p, s))...) // never null in JSON
}
