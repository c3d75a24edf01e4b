package status

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// TestNodeProblemCodes checks the code and the command for each state of a node.
func TestNodeProblemCodes(t *testing.T) {
	t.Parallel()
	const remove, unfence = "clusteradm node replace n2", "clusteradm fence unfence n2"
	worker := func(w api.Worker) api.Node {
		return api.Node{State: api.NodeOnline, Workers: map[string]api.Worker{"storage": w}}
	}
	admitted := func(ago time.Duration) View {
		at := time.Unix(1e9, 0)
		return View{Now: at.Add(ago), History: []fencing.Record{{Node: "n2", Event: fencing.EventAdmit, At: at}}}
	}
	for name, c := range map[string]struct {
		view View
		node api.Node
		want wantProblem
	}{
		"suspect": {node: api.Node{State: api.NodeSuspect}, want: degraded(api.ProblemNodeSuspect, "n2", "")},
		"lost": {View{Fences: []fencing.Open{{Node: "n2"}}}, api.Node{State: api.NodeLost, Reason: "REASON"},
			degraded(api.ProblemNodeLost, "n2", "clusteradm fence_manual n2")},
		"fenced": {node: api.Node{State: api.NodeFenced, Reason: "REASON"},
			want: degraded(api.ProblemNodeFenced, "n2", remove)},
		"evicted and fenced": {View{History: []fencing.Record{{Node: "n2", Event: fencing.EventEvicted, Text: "WHY"}}},
			api.Node{State: api.NodeFenced, Reason: "REASON"}, degraded(api.ProblemNodeFenced, "n2", remove)},
		"stopped": {node: api.Node{State: api.NodeFenced, Reason: "clean: stopped in order, and DETAILS"},
			want: degraded(api.ProblemNodeStopped, "n2", "")},
		"kept out": {View{Held: map[string]fencing.Held{"n2": {By: "alice", Since: time.Unix(0, 0)}}},
			api.Node{State: api.NodeFenced}, degraded(api.ProblemNodeKeptOut, "n2", unfence)},
		"not unfenced": {
			View{Leases: map[string]lease.Seen{"n2": {Renewal: lease.Renewal{Unfence: lease.Unfence{Pending: []string{"san"}}}}}},
			api.Node{State: api.NodeOnline}, degraded(api.ProblemNodeUnfencePending, "n2", unfence)},
		"too old": {View{Format: 3}, api.Node{State: api.NodeOnline, Format: 2},
			degraded(api.ProblemNodeVersionTooOld, "n2", "clusteradm upgrade status")},
		"no watchdog": {node: api.Node{State: api.NodeOnline, SelfFence: &api.SelfFence{Error: "ERROR"}},
			want: degraded(api.ProblemNodeSelfFencingFailed, "n2", "")},
		"heuristics": {
			node: api.Node{State: api.NodeOnline, QuorumDisk: &api.QuorumDisk{State: api.QDiskAlive, Score: 1, MinScore: 2}},
			want: degraded(api.ProblemNodeHeuristicsFailing, "n2", "")},
		"worker starting": {admitted(5 * time.Second), worker(api.Worker{State: "down"}),
			degraded(api.ProblemNodeWorkerStarting, "n2", "")},
		"worker did not start": {admitted(time.Minute), worker(api.Worker{State: "down"}),
			faulted(api.ProblemNodeWorkerDown, "n2", "")},
		"worker down":  {node: worker(api.Worker{State: "down"}), want: faulted(api.ProblemNodeWorkerDown, "n2", "")},
		"worker error": {node: worker(api.Worker{Error: "ERROR"}), want: faulted(api.ProblemNodeWorkerError, "n2", "")},
	} {
		c.node.Name = "n2"
		checkProblems(t, name, nodeProblems(c.view, &api.Status{Nodes: []api.Node{c.node}, Fences: Fences(c.view)}), c.want)
	}
	checkProblems(t, "reset", resetProblems(View{Node: "n2", Resets: 5 * time.Second}),
		faulted(api.ProblemNodeResetPending, "n2", ""))
}

// TestVoterProblemCodes checks the code and the command for each configuration of voters.
func TestVoterProblemCodes(t *testing.T) {
	t.Parallel()
	const (
		list, token = "clusteradm node list", "clusteradm token create"
		setArbiter  = "clusteradm quorum two-node --arbiter HOST --token-file FILE"
	)
	ready := &api.Arbiter{Address: "arb", State: api.ArbiterReady}
	silent := &api.Arbiter{Address: "arb", State: api.ArbiterSilent, Text: "ERROR"}
	names := []string{"n1", "n2", "n3", "n4"}
	for name, c := range map[string]struct {
		nodes, voters, online int
		arbiter               *api.Arbiter
		code                  api.ProblemCode
		command               string
	}{
		"one node":                     {1, 1, 1, nil, api.ProblemClusterSingleVoter, token},
		"two nodes":                    {2, 1, 2, nil, api.ProblemClusterNoArbiter, setArbiter},
		"two nodes have just joined":   {3, 1, 3, nil, api.ProblemClusterVotersPending, list},
		"a third node has just joined": {3, 2, 3, nil, api.ProblemClusterVotersPending, list},
		"alone with an arbiter":        {2, 1, 1, ready, api.ProblemClusterRunningAlone, list},
		"alone with a silent arbiter":  {2, 1, 2, silent, api.ProblemClusterRunningAlone, list},
		"two voters":                   {2, 2, 2, nil, api.ProblemClusterNoArbiter, setArbiter},
		"two voters, silent arbiter":   {2, 2, 2, silent, api.ProblemClusterArbiterUnavailable, setArbiter},
		"one of two is down":           {2, 2, 1, ready, api.ProblemClusterQuorumAtRisk, ""},
		"one of three is down":         {3, 3, 2, nil, api.ProblemClusterQuorumAtRisk, ""},
		"four voters":                  {4, 4, 4, nil, api.ProblemClusterEvenVoters, token},
	} {
		var s api.Status
		for i, n := range names[:c.nodes] {
			s.Nodes = append(s.Nodes, api.Node{Name: n, State: api.NodeOnline, Roles: []string{"voter"}})
			if i >= c.online {
				s.Nodes[i].State = api.NodeLost
			}
		}
		s.Quorum = Quorum(View{Raft: Raft{Leader: "n1", Voters: names[:c.voters]}, Arbiter: c.arbiter}, s.Nodes)
		checkProblems(t, name, voteProblems(&s), degraded(c.code, wholeCluster, c.command))
	}
}

func TestOnlineVoterWithoutAVoteIsNamed(t *testing.T) {
	t.Parallel()
	var s api.Status
	voters := []string{"n1", "n2", "n3"}
	for _, n := range voters {
		s.Nodes = append(s.Nodes, api.Node{Name: n, State: api.NodeOnline, Roles: []string{"voter"}})
	}
	s.Quorum = Quorum(View{Raft: Raft{Leader: "n1", Voters: voters}, Hears: voters[:2]}, s.Nodes)
	checkProblems(t, "n3 has no vote", voteProblems(&s), degraded(api.ProblemClusterQuorumAtRisk, wholeCluster, ""))
}

// TestVolumeProblemCodes checks the states of a volume with one replica, on node a.
func TestVolumeProblemCodes(t *testing.T) {
	t.Parallel()
	const force = "clusteradm volume recover v1 --from b"
	restored := func(v recovery.Verdict) func(*View) {
		return func(p *View) { p.Restored = map[string]recovery.Verdict{"u": v} }
	}
	waitsForA := recovery.Verdict{Best: "b", Waits: map[string]string{}}
	waitsForA.WaitFor([]string{"a"})
	for name, c := range map[string]struct {
		change func(p *View)
		want   wantProblem
	}{
		"served": {func(*View) {}, degraded(api.ProblemVolumeSingleReplica, "v1", "")},
		"creating": {func(p *View) { p.Storage.Volumes["u"].State = storage.Creating },
			degraded(api.ProblemVolumeCreating, "v1", "")},
		"removing": {func(p *View) { p.Storage.Volumes["u"].State = storage.Removing },
			degraded(api.ProblemVolumeRemoving, "v1", "")},
		"damaged": {func(p *View) { p.Leases["a"].Volumes[0].Checks = &integrity.Stats{BadUnits: 3} },
			degraded(api.ProblemVolumeChecksumErrors, "v1", "clusteradm volume show v1")},
		"hung": {func(p *View) { p.Leases["a"].Volumes[0].Error = "ERROR" }, faulted(api.ProblemVolumeHung, "v1", "")},
		"fenced": {func(p *View) { p.Members.Members["a"].Status = members.Fenced; delete(p.Leases, "a") },
			faulted(api.ProblemVolumeDown, "v1", "")},
		"restored, a node is down": {restored(waitsForA), faulted(api.ProblemVolumeRollbackPending, "v1", force)},
		"restored, unrecorded replica": {restored(recovery.Verdict{Best: "b", Unrecorded: true}),
			faulted(api.ProblemVolumeRollbackPending, "v1", force)},
	} {
		p := viewWithReplicas(replica.Config{Primary: "a", ISR: []string{"a"}},
			map[string]replica.State{"a": {Role: core.Serving}})
		p.Leases["a"].Volumes[0].State = "serving"
		c.change(&p)
		checkVolumeProblem(t, name, p, c.want)
	}
}
