package status

import (
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// Quorum returns the voters and whether they provide a quorum.
func Quorum(p View, nodes []api.Node) api.Quorum {
	q := api.Quorum{Quorate: !p.Stale && p.Raft.Leader != "", Leader: p.Raft.Leader, Voters: append([]string{}, p.Raft.Voters...),
		Online: []string{}, Needed: len(p.Raft.Voters)/2 + 1, Term: p.Raft.Term, Commit: p.Raft.Commit, Profile: p.Profile,
		Incarnation: p.Life, Wanted: p.Wanted, Arbiter: p.Arbiter, Race: p.Race}
	sort.Strings(q.Voters)
	votes := p.votes()
	for _, n := range nodes {
		if slices.Contains(q.Voters, n.Name) && n.State == api.NodeOnline && (votes == nil || slices.Contains(votes, n.Name)) {
			q.Online = append(q.Online, n.Name)
		}
	}
	q.Survives = max(0, len(q.Online)-q.Needed)
	if len(q.Voters) == 2 && len(q.Online) == 2 && q.Arbiter != nil && q.Arbiter.State == api.ArbiterReady {
		q.Survives = 1
	}
	return q
}

// SoonVoters returns the online nodes that have the voter role but have not been promoted yet.
func SoonVoters(s *api.Status) []string {
	var out []string
	if s.Quorum.Wanted == 1 {
		return nil
	}
	for _, n := range s.Nodes {
		if n.State == api.NodeOnline && slices.Contains(n.Roles, "voter") && !slices.Contains(s.Quorum.Voters, n.Name) {
			out = append(out, n.Name)
		}
	}
	return out
}

// noQuorumProblems reports why there is no leader and how to restore quorum.
func noQuorumProblems(p View, s *api.Status) (out problems) {
	q := s.Quorum
	if !q.Quorate {
		cause := fmt.Sprintf("%s cannot reach a leader; %d of %d voters must be up", p.Node, q.Needed, len(q.Voters))
		if q.Race != "" {
			cause += ", or the arbiter must name " + p.Node + ": " + q.Race
		}
		others := slices.DeleteFunc(slices.Clone(q.Voters), func(v string) bool { return v == p.Node })
		act, cmd := "start clusterd on the other voters ("+strings.Join(others, ", ")+") or repair the network between them", ""
		if p.Tried != "" {
			cause += "; " + p.Tried
			act, cmd = act+"; if one has moved, say where it is", "clusteradm node address NODE HOST"
		}
		act += "; only if no majority can ever come back, see clusteradm cluster force-quorum --help"
		if len(q.Voters) == 0 {
			cause, act, cmd = withoutLog(p)
		}
		if p.Admission.Refused {
			act, cmd = "none until this node is let in", ""
		}
		out.add(api.HealthNoQuorum, "there is no quorum", cause, act, cmd)
	}
	return out
}

// withoutLog returns the advice for a member that has no Raft log and therefore does not know the
// voters. If another member has the log, it is replicated automatically. If no node has it, the
// cluster never holds another election.
func withoutLog(p View) (cause, action, command string) {
	cause = p.Node + " has no log of the cluster: it is new, data_dir/raft was lost, " +
		"or it has moved its log to data_dir/raft-aside to follow a forced quorum or a restore"
	if p.Keys.Stranger != "" {
		return cause + "; " + p.Keys.Stranger + " has other keys than this node",
			"if the cluster was restored, run the same restore here, which gives this node the restored keys; " +
				"otherwise remove this node on a member, run clusteradm leave --force here, and join again",
			"clusteradm init --restore FILE"
	}
	action = "start the other members: one that has the log sends it when it has a quorum. " +
		"If it cannot get one, run clusteradm cluster force-quorum there"
	if p.Tried != "" {
		cause += "; " + p.Tried
	}
	return cause, action + ". If no node has it, bring back what clusteradm cluster save wrote. If nothing was saved, on every node: " +
			"stop clusterd, move everything but the volumes out of data_dir, start it; then clusteradm init NAME, and clusteradm volume adopt for each volume",
		"clusteradm init --restore FILE"
}

// voteProblems reports the losses of voters that the cluster would not survive.
func voteProblems(s *api.Status) (out problems) {
	q := s.Quorum
	if !q.Quorate {
		return nil
	}
	switch nv := len(q.Voters); {
	case nv == 1 && q.Arbiter != nil:
		cause := "the other node is away, or does not vote yet"
		if q.Arbiter.State == api.ArbiterSilent {
			cause = "no second node votes while the arbiter is silent: " + q.Arbiter.Text
		}
		out.add(api.HealthDegraded, q.Leader+" goes on alone: its loss stops the cluster", cause,
			"bring it back; it votes again by itself", "clusteradm node list")
	case nv == 1 && len(SoonVoters(s)) == 1 && len(s.Nodes) == 2:
		out.add(api.HealthDegraded, "one voter: its loss stops the cluster", "the second of two nodes votes only with an arbiter, and there is none",
			"join a third node, which may be a witness, or set up an arbiter", "clusteradm quorum two-node --arbiter HOST --token-file FILE")
	case nv == 1 && len(SoonVoters(s)) > 1:
		out.add(api.HealthDegraded, "one voter: its loss stops the cluster", strings.Join(SoonVoters(s), ", ")+" came a moment ago, and a node votes when it has been up for some seconds",
			"wait", "clusteradm node list")
	case nv == 1:
		out.add(api.HealthDegraded, "one voter: its loss stops the cluster", "fewer than three nodes may vote",
			"join nodes until there are three", "clusteradm token create")
	case nv == 2 && q.Arbiter != nil && q.Arbiter.State == api.ArbiterReady:
		if q.Survives == 0 {
			out.add(api.HealthDegraded, "one of the two voters is down", "the other goes on alone once the arbiter says so", "bring it back", "")
		}
	case nv == 2 && q.Arbiter != nil:
		cause := "arbiter " + q.Arbiter.Address + " is " + q.Arbiter.State
		if q.Arbiter.Text != "" {
			cause += ": " + q.Arbiter.Text
		}
		out.add(api.HealthDegraded, "the loss of either voter stops the cluster now", cause, "start the arbiter, or use another", "clusteradm quorum two-node --arbiter HOST --token-file FILE")
	case nv == 2:
		out.add(api.HealthDegraded, "the loss of either voter stops the cluster", "two nodes vote, both are needed, and there is no arbiter between them",
			"join a third node, which may be a witness, or set up an arbiter", "clusteradm quorum two-node --arbiter HOST --token-file FILE")
	case nv%2 == 0:
		out.add(api.HealthDegraded, fmt.Sprintf("%d voters survive no more than %d would", nv, nv-1), "the number of voters is even",
			"join another node, or let one leave", "clusteradm token create")
	case q.Survives == 0:
		out.add(api.HealthDegraded, "no further voter may fail", fmt.Sprintf("%d of %d voters are up", len(q.Online), nv),
			"bring the others back", "")
	}
	return out
}
