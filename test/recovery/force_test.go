package recovery

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// awaitVoters waits until a node reports that the cluster has that many voters, which are all online.
func (w *world) awaitVoters(n *cluster.Node, want int) (q api.Quorum) {
	w.t.Helper()
	w.Wait(fmt.Sprint(want, " voters"), patience, func() (bool, string) {
		var err error
		q, err = n.Quorum()
		return err == nil && q.Quorate && len(q.Online) == want && len(q.Voters) == want, fmt.Sprint(err, cluster.JSON(q))
	})
	return q
}

// awaitNoFence waits until a node has a quorum and no fence is pending.
func (w *world) awaitNoFence(n *cluster.Node) {
	w.t.Helper()
	w.Wait("no fence is pending", patience, func() (bool, string) {
		s, err := n.Status()
		return err == nil && s.Quorum.Quorate && len(s.Fences) == 0, fmt.Sprint(err, cluster.JSON(s.Fences))
	})
}

// forcePlan waits until a node offers to force the quorum without the lost nodes, or refuses because
// another node has a newer log.
func (w *world) forcePlan(n *cluster.Node, lost ...*cluster.Node) (p api.ForcePlan, err error) {
	w.t.Helper()
	w.Wait("force-quorum responds on "+n.Name, patience, func() (bool, string) {
		p, err = api.Get[api.ForcePlan](w.t.Context(), n.API(), api.PathForce)
		return err == nil && slices.Equal(p.Lost, names(lost)) ||
			err != nil && strings.Contains(err.Error(), "has a newer Raft log"), fmt.Sprint(err, cluster.JSON(p))
	})
	return p, err
}

// forceOnce confirms the result of forcePlan with a single request.
func (w *world) forceOnce(n *cluster.Node, lost ...*cluster.Node) error {
	w.t.Helper()
	p, err := w.forcePlan(n, lost...)
	if err == nil {
		_, err = api.Post[api.Done](w.t.Context(), n.API(), api.PathForce,
			api.Force{Lost: p.Lost, Operator: "t", Confirm: p.Names()})
	}
	return err
}

// createToken makes a change of the cluster state that expectToken can look for.
func (w *world) createToken(n *cluster.Node) api.Token {
	w.t.Helper()
	token, err := api.Post[api.Token](w.t.Context(), n.API(), api.PathTokens, api.TokenCreate{})
	if err != nil {
		w.t.Fatal(err)
	}
	return token
}

func (w *world) expectToken(n *cluster.Node, token api.Token) {
	w.t.Helper()
	l, err := api.Get[api.List[api.Token]](w.t.Context(), n.API(), api.PathTokens)
	if err != nil || !slices.ContainsFunc(l.Items, func(x api.Token) bool { return x.ID == token.ID }) {
		w.t.Errorf("an acknowledged change is gone: %v %s", err, cluster.JSON(l.Items))
	}
}

// TestForceQuorum permanently loses two of three voters. Nothing changes until an operator forces
// the quorum. The last voter's state then becomes the cluster state, and the operator's
// confirmation fences the lost nodes. The non-voter follows the new cluster, and so does a lost
// node that returns.
func TestForceQuorum(t *testing.T) {
	t.Parallel()
	w, ctx := newCluster(t, setup{nodes: 4}), t.Context()
	n1 := w.Nodes[0]
	expect := func(n int) error {
		_, err := api.Post[api.Done](ctx, n1.API(), api.PathExpected, api.ExpectedVotes{Votes: n})
		return err
	}
	for _, n := range []int{0, 2, 4, 7} {
		if err := expect(n); err == nil || api.AsError(err).Code != api.CodeRefused ||
			!strings.Contains(err.Error(), "cannot set the expected votes") {
			t.Errorf("%d expected votes: %v", n, err)
		}
	}
	var voters []string
	for _, n := range []int{1, 3} {
		if err := expect(n); err != nil {
			t.Errorf("%d expected votes: %v", n, err)
		}
		voters = w.awaitVoters(n1, n).Voters
	}
	if _, err := api.Get[api.ForcePlan](ctx, n1.API(), api.PathForce); err == nil || api.AsError(err).Code != api.CodeRefused {
		t.Errorf("force while there is a quorum: %v", err)
	}

	token := w.createToken(n1)
	stay, lost := w.Node(voters[0]), voters[1:]
	w.awaitApplied(stay) // the other two voters are a majority without it
	kill(w.Node(lost[0]), w.Node(lost[1]))
	w.Wait("force-quorum is allowed", patience, func() (bool, string) {
		p, err := api.Get[api.ForcePlan](ctx, stay.API(), api.PathForce)
		return err == nil && slices.Equal(p.Lost, lost) && len(p.Survivors) == 1, fmt.Sprint(err, cluster.JSON(p))
	})
	for _, bad := range []api.Force{{Lost: lost, Operator: "t", Confirm: "yes"},
		{Lost: lost[:1], Operator: "t", Confirm: "absolutely"}, {Lost: lost, Confirm: "absolutely"}} {
		if _, err := api.Post[api.Done](ctx, stay.API(), api.PathForce, bad); err == nil {
			t.Errorf("accepted: %+v", bad)
		}
	}
	if _, err := api.Post[api.Done](ctx, stay.API(), api.PathForce,
		api.Force{Lost: lost, Operator: "tester", Reason: "burnt", Confirm: strings.Join(lost, ",")}); err != nil {
		t.Fatal(err)
	}
	s, err := stay.Status()
	if err != nil || !s.Quorum.Quorate || s.Quorum.Incarnation == 0 || !slices.Equal(s.Quorum.Voters, []string{stay.Name}) {
		t.Fatalf("after the force: %v %s", err, cluster.JSON(s.Quorum))
	}
	h, err := api.Get[api.List[api.FenceEvent]](ctx, stay.API(), api.PathFenceHistory)
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range lost {
		if !slices.ContainsFunc(h.Items, func(e api.FenceEvent) bool {
			return e.Node == v && e.Event == "fenced" && e.Method == "manual" && e.Operator == "tester" && e.Reason == "burnt"
		}) {
			t.Errorf("the operator's confirmation has not fenced %s: %s", v, cluster.JSON(h.Items))
		}
	}
	w.expectToken(stay, token)

	w.powerOn(w.Nodes...)
	w.awaitVoters(stay, 3)
	w.eventually("every node is online", w.allVote)
	w.awaitNoFence(stay)
}

// TestForceQuorumDetectsNewerNonVoter uses three voters and one non-voter. One voter is paused
// during a change, and then the other two are lost. The non-voter has the change and the remaining
// voter does not, so the quorum can be forced only on the non-voter.
func TestForceQuorumDetectsNewerNonVoter(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 4})
	n1 := w.Nodes[0]
	q := w.awaitVoters(n1, 3)
	var slow, nonVoter *cluster.Node
	var lost []*cluster.Node
	for _, n := range w.Nodes {
		switch {
		case !slices.Contains(q.Voters, n.Name):
			nonVoter = n
		case slow == nil && n.Name != q.Leader && n != n1:
			slow = n
		default:
			lost = append(lost, n)
		}
	}

	slow.Signal(syscall.SIGSTOP)
	var token api.Token
	for range 5 {
		token = w.createToken(n1)
	}
	w.awaitApplied(nonVoter)
	kill(lost...)
	slow.Signal(syscall.SIGCONT)

	if _, err := w.forcePlan(slow, lost...); err == nil || !strings.Contains(err.Error(), nonVoter.Name+" has a newer Raft log") {
		t.Errorf("force on %s, whose log is older than that of %s: %v", slow.Name, nonVoter.Name, err)
	}
	if err := w.forceOnce(nonVoter, lost...); err != nil {
		t.Fatal(err)
	}
	w.expectToken(nonVoter, token)
}
