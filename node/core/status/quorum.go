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
	q := api.Quorum{Quorate: !p.Stale && p.Raft.Leader != "", Leader: p.Raft.Leader,
		Voters: append([]string{}, p.Raft.Voters...), Online: []string{}, Needed: len(p.Raft.Voters)/2 + 1,
		Term: p.Raft.Term, Commit: p.Raft.Commit, Profile: p.Profile,
		Incarnation: p.Life, Wanted: p.Wanted, Arbiter: p.arbiter(), Race: p.Race}
	sort.Strings(q.Voters)
	votes := p.effectiveVoters()
	for _, n := range nodes {
		if slices.Contains(q.Voters, n.Name) && n.State == api.NodeOnline && (votes == nil || slices.Contains(votes, n.Name)) {
			q.Online = append(q.Online, n.Name)
		}
	}
	if p.Stale && slices.Contains(q.Voters, p.Node) { // only a leader can count the other votes
		q.Online = []string{p.Node}
	}
	q.Survives = max(0, len(q.Online)-q.Needed)
	if len(q.Voters) == 2 && len(q.Online) == 2 && q.Arbiter.IsReady() {
		q.Survives = 1
	}
	return q
}

// PendingVoters returns the online nodes that have the voter role but have not been promoted yet.
func PendingVoters(s *api.Status) []string {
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
	if q.Quorate {
		return nil
	}
	code, name := api.ProblemClusterNoQuorum, wholeCluster
	x := api.Problem{Severity: api.HealthNoQuorum, What: "there is no quorum"}
	x.Cause = fmt.Sprintf("%s cannot reach a leader; %d of %d voters must be online", p.Node, q.Needed, len(q.Voters))
	if q.Race != "" {
		x.Cause += ", or " + p.Node + " must win the tiebreak at the arbiter: " + q.Race
	}
	others := slices.DeleteFunc(slices.Clone(q.Voters), func(v string) bool { return v == p.Node })
	x.Action = "start clusterd on the other voters (" + strings.Join(others, ", ") + ") or repair the network between them"
	x.Action += "; only if a majority of the voters is permanently lost, see clusteradm cluster recover --help"
	if p.Tried != "" {
		x.Cause += "; " + p.Tried
		x.Action += "; if the address of a voter has changed, set the new address"
		x.Command = "clusteradm node address NODE HOST"
	}
	if n := p.Raft.Unapplied; n > 0 {
		x.Cause += fmt.Sprintf("; %s needs quorum to apply the last %d entries of its Raft log, so objects other than "+
			"nodes and volumes are listed as they were at its last Raft snapshot", p.Node, n)
	}
	if len(q.Voters) == 0 {
		code, name = api.ProblemNodeRaftLogMissing, p.Node
		x.Cause, x.Action, x.Command = missingLogAdvice(p)
	}
	if p.Admission.Refused {
		x.Action, x.Command = "first resolve why the cluster refuses to admit this node", ""
	}
	out.add(code, name, x)
	return out
}

// missingLogAdvice returns the advice for a member that has no Raft log and therefore does not know
// the voters. If another member has the log, it is replicated automatically. If no node has it, the
// cluster never holds another election.
func missingLogAdvice(p View) (cause, action, command string) {
	const restore = "clusteradm cluster recover FILE"
	cause = p.Node + " has no Raft log: the node is new, data_dir/raft was lost, " +
		"or the log was moved to data_dir/raft-aside after a forced quorum or a restore"
	if p.Keys.Stranger != "" {
		return cause + "; " + p.Keys.Stranger + " has different keys than this node",
			"if the cluster was restored, run the same restore on this node to install the restored keys; " +
				"otherwise remove this node on another member, run clusteradm leave --force here, and join again",
			restore
	}
	if p.Tried != "" {
		cause += "; " + p.Tried
	}
	return cause, "start the other nodes; a node that has the Raft log replicates it as soon as it has quorum. " +
		"If that node cannot reach quorum, run clusteradm cluster recover on it. " +
		"If no node has the Raft log, restore a backup from clusteradm cluster save. " +
		"If there is no backup, on every node stop clusterd, move everything except the volumes out of data_dir, " +
		"and start clusterd; then run clusteradm init NAME, and clusteradm volume recover for each volume. " +
		"For encrypted volumes, run clusteradm volume key import with the node.json that you have moved", restore
}

// voteProblems reports the losses of voters that the cluster would not survive.
func voteProblems(s *api.Status) (out problems) {
	q := s.Quorum
	if !q.Quorate {
		return nil
	}
	add := func(code api.ProblemCode, what, cause, action, command string) {
		out.add(code, wholeCluster,
			api.Problem{Severity: api.HealthDegraded, What: what, Cause: cause, Action: action, Command: command})
	}
	const (
		oneVoter   = "there is only one voter; its loss stops the cluster"
		thirdVote  = "join a third node, which may be a witness, or set up an arbiter"
		setArbiter = "clusteradm quorum two-node --arbiter HOST --token-file FILE"
	)
	switch nv := len(q.Voters); {
	case nv == 1 && q.Arbiter != nil:
		cause, action := "the other node is down or is not a voter yet", "bring the other node back online"
		if q.Arbiter.State == api.ArbiterSilent {
			cause = "the second node cannot become a voter while the arbiter is not responding: " + q.Arbiter.Text
			action = "bring the arbiter back online"
		}
		add(api.ProblemClusterRunningAlone, q.Leader+" is running as the only voter; its loss stops the cluster", cause,
			action+"; the second vote is restored automatically", "clusteradm node list")
	case nv == 1 && len(PendingVoters(s)) == 1 && len(s.Nodes) == 2:
		add(api.ProblemClusterNoArbiter, oneVoter,
			"in a two-node cluster, the second node votes only if an arbiter is configured", thirdVote, setArbiter)
	case nv == 1 && len(PendingVoters(s)) > 1:
		add(api.ProblemClusterVotersPending, oneVoter,
			strings.Join(PendingVoters(s), ", ")+" joined recently, and a node becomes a voter after a few seconds online",
			"wait a few seconds", "clusteradm node list")
	case nv == 1:
		add(api.ProblemClusterSingleVoter, oneVoter, "fewer than three nodes are eligible to vote",
			"join more nodes until there are three", "clusteradm token create")
	case nv == 2 && q.Arbiter.IsReady():
		if q.Survives == 0 {
			add(api.ProblemClusterQuorumAtRisk, "one of the two voters is down",
				"the remaining voter continues alone once it has won the tiebreak at the arbiter",
				"bring the missing voter back online", "")
		}
	case nv == 2 && q.Arbiter != nil:
		cause := fmt.Sprintf("arbiter %s is in state %q", q.Arbiter.Address, q.Arbiter.State)
		if q.Arbiter.Text != "" {
			cause += ": " + q.Arbiter.Text
		}
		add(api.ProblemClusterArbiterUnavailable, "the arbiter is unavailable; the loss of one voter can stop the cluster",
			cause, "start the arbiter, repair the network to it, or configure a different one", setArbiter)
	case nv == 2 && len(PendingVoters(s)) > 0:
		add(api.ProblemClusterVotersPending, "the loss of either voter stops the cluster",
			strings.Join(PendingVoters(s), ", ")+" joined recently, and a node becomes a voter after a few seconds online",
			"wait a few seconds", "clusteradm node list")
	case nv == 2:
		add(api.ProblemClusterNoArbiter, "the loss of either voter stops the cluster",
			"quorum needs both voters, because no arbiter is configured", thirdVote, setArbiter)
	case nv%2 == 0:
		add(api.ProblemClusterEvenVoters, fmt.Sprintf("%d voters tolerate no more failures than %d voters", nv, nv-1),
			"the number of voters is even", "join another node, or remove one", "clusteradm token create")
	case q.Survives == 0:
		cause, action := fmt.Sprintf("only %d of %d voters are online", len(q.Online), nv), "bring the missing voters back online"
		if idle := strings.Join(idleVoters(s), ", "); idle != "" {
			cause = fmt.Sprintf("only %d of %d votes count; the online voters without a working Raft log or connection are: %s",
				len(q.Online), nv, idle)
			action = "resolve the problems of " + idle + ", and bring any missing voters back online"
		}
		add(api.ProblemClusterQuorumAtRisk, "the loss of another voter stops the cluster", cause, action, "")
	}
	return out
}

// idleVoters returns the voters that are online, but whose votes do not count.
func idleVoters(s *api.Status) (out []string) {
	for _, n := range s.Nodes {
		if n.State == api.NodeOnline && slices.Contains(s.Quorum.Voters, n.Name) && !slices.Contains(s.Quorum.Online, n.Name) {
			out = append(out, n.Name)
		}
	}
	return out
}
