// Package status computes what the cluster says of itself from one Picture. It is pure:
// control takes the picture, and nothing here asks anybody.
//
// One file a noun, which has its document and its problems. A noun that is a part.Part has both
// beside its handlers.
package status

import (
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmpr "github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/backup"
	"github.com/blockhouse-san/blockhouse/node/lease"
)

// Picture is everything that status is computed from, at one moment.
type Picture struct {
	Node    string // who answers
	Version string
	Index   uint64
	Stale   bool // no proof that a leader would say the same
	Profile string
	Members *members.State
	Fences  []fencing.Open
	// FenceWhy is what each waits for, by node; only the leader knows.
	FenceWhy map[string]string
	History  []fencing.Record
	Held     map[string]fencing.Held
	Storage  *storage.State
	Reserved *fsmpr.State
	Locks    *lockspace.State
	Raft     Raft
	Life     uint64 // of the cluster
	Format   uint32 // in force
	Wanted   int    // voters
	Arbiter  *api.Arbiter
	Race     string
	// Tried is where this node looks for the others.
	Tried string
	// Admission is who is not let in, and why.
	Admission Admission
	Keys      Keys
	// Apart tells of another cluster of the same nodes that went on; nil: there is none.
	Apart *api.Problem
	// Restored are the volumes, by uuid, of which nobody knows yet which copy is the truth.
	Restored map[string]backup.Verdict
	// Disks are what the quorum disk tells of nodes, by name.
	Disks map[string]*api.QuorumDisk
	// Leases: what only the leader knows. Nil elsewhere.
	Leases map[string]lease.Seen
	Hangs  []Lasting // duties of the leader
	Ills   map[string]Ill
	// Hears are the voters that the leader's heartbeats reach.
	Hears []string
	// Resets is how long it takes until this machine resets itself, 0 if it does not.
	Resets time.Duration
}

// Raft is what the log's own membership says.
type Raft struct {
	Leader    string
	Voters    []string
	NonVoters []string
	Term      uint64
	Commit    uint64
}

// Of computes the status document. Pure. More are the problems of nouns that have a part of their own.
func Of(p Picture, more ...func(Picture) []api.Problem) api.Status {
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
	for _, problems := range more {
		for _, x := range problems(p) {
			if x.Severity == api.HealthOK {
				s.Advice = append(s.Advice, x)
			} else {
				s.Problems = append(s.Problems, x)
			}
		}
	}
	s.Health = api.HealthOK
	rank := map[api.Health]int{api.HealthOK: 0, api.HealthDegraded: 1, api.HealthFaulted: 2, api.HealthNoQuorum: 3}
	for _, pr := range s.Problems {
		if rank[pr.Severity] > rank[s.Health] {
			s.Health = pr.Severity
		}
	}
	return s
}

// Admission is who is not let in. The part that lets nodes in says what to do about it.
type Admission struct {
	Refused  bool // this node, by the leader
	Problems []api.Problem
	// HeldOut tells of each node that comes and goes why it is not back yet.
	HeldOut map[string]api.Problem
	// Doubles are the addresses of the machines that run in the name of one node.
	Doubles map[string][]string
}

// problems are what is wrong, for people.
type problems []api.Problem

func (out *problems) add(sev api.Health, what, cause, action, cmd string) {
	*out = append(*out, api.Problem{Severity: sev, What: what, Cause: cause, Action: action, Command: cmd})
}

// problemsOf asks each noun for its problems. What explains the others comes first.
func problemsOf(p Picture, s *api.Status) []api.Problem {
	if p.Apart != nil { // the rest follows from it, and its advice would be wrong
		return []api.Problem{*p.Apart}
	}
	out := []api.Problem{}
	for _, l := range [][]api.Problem{
		ownClockProblem(p),
		p.Admission.Problems,
		unnamedSessions(s.Nodes, p.Leases),
		noQuorumProblems(p, s),
		resetProblems(p),
		hangProblems(p),
		portProblems(p, s.Nodes),
		illProblems(p, s.Nodes),
		clockProblems(p, s.Nodes),
		certificateProblems(p, s.Nodes),
		keyProblems(p),
		leftOutProblem(p),
		nodeProblems(p, s),
		voteProblems(s),
		volumeProblems(p, s),
	} {
		out = append(out, l...)
	}
	return out
}
