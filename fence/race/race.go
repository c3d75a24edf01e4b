// Package race implements the tiebreak that decides which of two voters continues when they lose
// contact. Each voter has only half of the votes, so neither may act alone. A single
// compare-and-set at an external arbiter selects the winner (SAFETY §6).
//
// The package is pure: a Racer takes its node's observations and returns the next action, which
// node/feature/quorum executes. Safety depends on the order of these steps:
//
//  1. The node saves the start of the tiebreak and permanently leaves Raft in this cluster
//     incarnation. It casts no vote and accepts no entry, even after a restart. An entry needs
//     both voters, so nothing more can be committed.
//  2. The node waits until every earlier lease has expired.
//  3. The node claims the cluster with a compare-and-set at the arbiter, which raises the
//     incarnation from k to k+1 and marks the node as alone. If the response is lost, the node
//     reads the record again.
//  4. The winner turns its log into that of a one-voter cluster in incarnation k+1, and evicts
//     the other voter. A node that has not won stays out of Raft and only reads.
//  5. The other node rejoins with an empty log. Its vote is first committed on both nodes and
//     then recorded at the arbiter. Only then may either node claim again.
//
// Every acknowledged entry was on both voters, so the winner's log contains it.
package race

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Record is the arbiter's entire state for a cluster. It changes only by compare-and-set. The zero
// Record means "no record". No node can claim a record that was never created or that the arbiter
// has lost.
type Record struct {
	Cluster     string `json:"cluster"`     // UUID
	Incarnation uint64 `json:"incarnation"` // cluster incarnation; +1 with each tiebreak that is won
	// Alone names the nodes that may claim the next incarnation and continue alone, because they
	// have every acknowledged entry. It is one node, or two nodes as written by ForPair, each in the
	// form that Voter returns. If it is empty, any node that takes itself for one of two voters may claim.
	Alone string `json:"alone,omitempty"`
	// Closed reports that no node may claim. Either the set of voters is different, or the voters
	// do not know this arbiter yet.
	Closed bool `json:"closed,omitempty"`
	// Serial rises with every change, so that a delayed swap can never match the record by
	// coincidence.
	Serial uint64 `json:"serial"`
}

func (r Record) String() string {
	switch {
	case r.Cluster == "":
		return "no record"
	case r.Closed:
		return fmt.Sprintf("incarnation %d, closed", r.Incarnation)
	case r.Sole() == "":
		return fmt.Sprintf("incarnation %d, both nodes vote", r.Incarnation)
	}
	return fmt.Sprintf("incarnation %d, %s is the only voter", r.Incarnation, r.Sole())
}

// Verdict is what a Record means for a node.
type Verdict int

// The verdicts.
const (
	Blocked Verdict = iota // no node may claim, or only other nodes
	Free                   // this node may claim
	Ours                   // this node has won
	Theirs                 // the other voter has won
)

// Judge returns what the record means for node me, whose Raft log belongs to cluster incarnation k.
// Like the other methods of Record, it takes a node in the form that Voter returns.
func (r Record) Judge(cluster, me string, k uint64) Verdict {
	switch {
	case r.Cluster != cluster:
		return Blocked
	case r.Incarnation == k+1 && r.NamesOnly(me):
		return Ours
	case r.Incarnation > k:
		return Theirs
	case r.Incarnation < k, r.Closed, r.Alone != "" && r.entry(me) == "":
		return Blocked
	}
	return Free
}

// Claim returns the successor of r that makes me the winner. It has a node number only if r has one,
// because a voter of an older release may still have to read it.
func (r Record) Claim(me string) Record {
	return Record{Cluster: r.Cluster, Incarnation: r.Incarnation + 1, Alone: cmp.Or(r.entry(me), nameOf(me)), Serial: r.Serial + 1}
}

// Change returns want as the successor of r, and reports whether it differs from r.
func (r Record) Change(want Record) (Record, bool) {
	want.Serial = r.Serial
	if want == r {
		return r, false
	}
	want.Serial++
	return want, true
}

// Standing returns the record for a cluster in incarnation k with the given number of voters and
// the leader me. settled reports that all voters have committed the last change of voters and have
// stored this arbiter on disk. Until then, the record for two voters is Closed.
func Standing(cluster, me string, k uint64, voters int, settled bool) Record {
	r := Record{Cluster: cluster, Incarnation: k}
	switch {
	case voters == 1:
		r.Alone = me
	case voters != 2 || !settled:
		r.Closed = true
	}
	return r
}

// Phase is a node's progress in a tiebreak.
type Phase string

// The phases.
const (
	Voting Phase = ""       // participates in Raft
	Racing Phase = "racing" // has permanently left Raft in cluster incarnation Incarnation
	Won    Phase = "won"    // its log will become the log of incarnation Next
	Rejoin Phase = "rejoin" // its log will be set aside for another node's log, in incarnation Next
)

// State is a node's persistent tiebreak state. It must be on disk before the node acts on it.
type State struct {
	Incarnation uint64 `json:"incarnation"` // cluster incarnation of the local Raft log
	Phase       Phase  `json:"phase,omitempty"`
	Next        uint64 `json:"next,omitempty"`
}

// Config configures a Racer.
type Config struct {
	Cluster  string // UUID
	Me       string
	Patience time.Duration // time without a quorum before the arbiter is contacted
}

// Seen holds a node's observations at one moment.
type Seen struct {
	Now     env.Boot
	Number  int      // this node's number in the cluster, or 0 if it is unknown
	Pair    bool     // the newest Raft configuration has two voters, including this node
	Quorate bool     // this node holds a lease, so a leader has verified its majority
	Touch   bool     // the other voter responded recently, or this node was stalled
	Shut    env.Boot // when this node left Raft; 0 if it still participates
	// Leases is how long after Shut an earlier lease can remain valid, including the margin for
	// clock rates.
	Leases time.Duration
	// Delay is how long this node lets the other voter go first, because that voter has newer data or is healthier.
	Delay time.Duration
	// Answer is the arbiter's response to the last Read or Swap, or nil if there is none. Each
	// response is passed only once.
	Answer *Record
}

// Act is the next action. At most one of the first four fields is set. If none is set, the caller
// checks again later.
type Act struct {
	Save *State // persist this state, then call Step again
	Shut bool   // leave Raft: cast no vote, accept no entry, send nothing
	Read bool   // read the record from the arbiter
	Swap *Swap  // compare-and-set at the arbiter
	Why  string // one line for status
}

// Swap is a compare-and-set that replaces Old with New. The arbiter responds with the resulting
// record.
type Swap struct{ Old, New Record }

// Racer is one node's state machine for the tiebreak.
type Racer struct {
	cfg   Config
	state State
	// met reports that this node has held a lease since the process started. A node that has not
	// reached the other voter since its start may continue alone only if the arbiter shows that it
	// was alone before. Otherwise, after a power failure of both nodes, each would try to evict the
	// other.
	met   bool
	lost  env.Boot // since when this node has had no lease
	alone bool     // lost is set
	// verdict explains the arbiter's last answer, which arrived at the time answered.
	verdict  string
	answered env.Boot
}

// New returns a Racer that resumes from the saved state s.
func New(cfg Config, s State) *Racer { return &Racer{cfg: cfg, state: s} }

// State returns the state that Step last requested to be saved, or else the initial state.
func (r *Racer) State() State { return r.state }

// Step returns the next action.
func (r *Racer) Step(in Seen) Act {
	switch r.state.Phase {
	case Voting:
		return r.vote(in)
	case Racing:
		return r.race(in)
	case Won, Rejoin:
	}
	return Act{Why: "the Raft log is being reconfigured after the tiebreak"}
}

func (r *Racer) vote(in Seen) Act {
	if in.Quorate || in.Touch || !in.Pair {
		r.met = r.met || in.Quorate
		r.alone, r.verdict = false, ""
		return Act{}
	}
	if !r.alone {
		r.alone, r.lost = true, in.Now
	}
	if in.Now.Sub(r.lost) < r.cfg.Patience {
		return Act{Why: "the other voter is not responding"}
	}
	if in.Now.Sub(r.lost) < r.cfg.Patience+in.Delay && !mutation.Off(mutation.RacePrefersCurrentData) {
		return Act{Why: "the other voter is not responding, and may go first because this node's replicas are outdated or the node is impaired"}
	}
	// Read the arbiter before entering the tiebreak. While the arbiter is unreachable too, the two
	// voters can still reconnect and continue as if nothing had happened.
	if in.Answer == nil {
		if r.verdict != "" && in.Now.Sub(r.answered) < verdictLife {
			return Act{Read: true, Why: r.verdict}
		}
		return Act{Read: true, Why: "neither the other voter nor the arbiter is responding"}
	}
	act := r.judge(*in.Answer, Voter(r.cfg.Me, in.Number))
	r.verdict, r.answered = act.Why, in.Now
	return act
}

// verdictLife is how long the arbiter's last answer explains the state while the next request is outstanding.
const verdictLife = 5 * time.Second

// judge returns the action for the arbiter's record before a tiebreak.
func (r *Racer) judge(a Record, me string) Act {
	switch v := a.Judge(r.cfg.Cluster, me, r.state.Incarnation); {
	case v == Free && (r.met || a.NamesOnly(me)):
		r.state.Phase = Racing
		s := r.state
		return Act{Save: &s, Why: "tiebreak at the arbiter in progress"}
	case v == Free:
		return Act{Why: "cold start: the other voter must also start, because neither node was running alone before"}
	case v == Blocked:
		return Act{Why: r.refusal(a)}
	}
	return Act{Why: "the other voter won the tiebreak; this node rejoins when it can reach that voter"}
}

func (r *Racer) race(in Seen) Act {
	if in.Shut == 0 {
		return Act{Shut: true, Why: "tiebreak at the arbiter in progress"}
	}
	if in.Now.Sub(in.Shut) < in.Leases && !mutation.Off(mutation.RaceWaitsForLeases) {
		return Act{Why: "tiebreak at the arbiter in progress: waiting for earlier leases to expire"}
	}
	if in.Answer == nil {
		return Act{Read: true, Why: "the arbiter is not responding, so neither node can continue alone"}
	}
	a, me := *in.Answer, Voter(r.cfg.Me, in.Number)
	switch a.Judge(r.cfg.Cluster, me, r.state.Incarnation) {
	case Free:
		// If the response to a claim is lost, the record is read again first. The claim is repeated
		// only if the record is unchanged, so it can win at most once.
		return Act{Swap: &Swap{a, a.Claim(me)}, Why: "tiebreak at the arbiter in progress"}
	case Ours:
		r.state.Phase, r.state.Next = Won, a.Incarnation
		s := r.state
		return Act{Save: &s, Why: "won the tiebreak"}
	case Theirs:
		return Act{Why: "the other voter won the tiebreak; this node rejoins when it can reach that voter"}
	case Blocked:
	}
	return Act{Why: r.refusal(a)}
}

// refusal explains the verdict Blocked.
func (r *Racer) refusal(a Record) string {
	switch {
	case a.Alone == "" || a.Incarnation != r.state.Incarnation:
		return "the arbiter record (" + a.String() + ") does not allow this node to continue alone"
	case a.entry(r.cfg.Me) != "":
		return "another machine has replaced this node under the same name"
	}
	return "only " + strings.Join(a.names(), " or ") + " is allowed to continue alone"
}
