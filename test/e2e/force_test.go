package e2e

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// waitTokenApplied waits until the token is in the node's own copy of the cluster state.
func waitTokenApplied(ctx context.Context, c *cluster.Cluster, n *cluster.Node, tok api.Token) {
	own := api.Dial(filepath.Join(n.Run, "clusterd.sock"))
	defer own.Close()
	own.SetHeader(api.HeaderForwarded, "host") // otherwise the leader responds
	c.Wait(n.Name+" has applied the token", time.Minute, func() (bool, string) {
		l, err := api.Get[api.List[api.Token]](ctx, own, api.PathTokens)
		return err == nil && slices.ContainsFunc(l.Items, func(x api.Token) bool { return x.ID == tok.ID }), fmt.Sprint(err)
	})
}

// TestForceQuorum permanently loses two of three voters. Nothing changes until an operator forces
// the quorum. The last voter's state then becomes the cluster state, and the operator's
// confirmation fences the lost nodes. The non-voter follows the new cluster, and so does a lost
// node that returns.
func TestForceQuorum(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 4, cluster.Profile("fast"))
	for _, n := range c.Nodes {
		n.Start()
	}
	n1 := c.Nodes[0]
	n1.Init()
	for _, n := range c.Nodes[1:] {
		n.Join(n1)
	}
	voters := func(want int) []string {
		t.Helper()
		var q api.Quorum
		c.Wait(fmt.Sprintf("%d voters", want), 60*time.Second, func() (bool, string) {
			var err error
			q, err = n1.Quorum()
			return err == nil && q.Quorate && len(q.Online) == want && len(q.Voters) == want, fmt.Sprint(err, cluster.JSON(q))
		})
		return q.Voters
	}
	began := time.Now()
	step := func(what string) { t.Logf("%v: %s", time.Since(began).Round(10*time.Millisecond), what) }
	vs := voters(3)
	step("three vote")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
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
	for _, n := range []int{1, 3} {
		if err := expect(n); err != nil {
			t.Errorf("%d expected votes: %v", n, err)
		}
		vs = voters(n)
	}
	step("one voted, and three again")
	if _, err := api.Get[api.ForcePlan](ctx, n1.API(), api.PathForce); err == nil || api.AsError(err).Code != api.CodeRefused {
		t.Errorf("force while there is a quorum: %v", err)
	}
	tok, err := api.Post[api.Token](ctx, n1.API(), api.PathTokens, api.TokenCreate{})
	if err != nil {
		t.Fatal(err)
	}
	stay := c.Node(vs[0])
	waitTokenApplied(ctx, c, stay, tok) // the other two voters are a majority without it
	pauseAll(c.Node(vs[1]), c.Node(vs[2]))
	var lost []string
	for _, v := range vs[1:] {
		c.Node(v).Kill()
		lost = append(lost, v)
	}
	var p api.ForcePlan
	c.Wait("force-quorum is allowed", 30*time.Second, func() (bool, string) {
		p, err = api.Get[api.ForcePlan](ctx, stay.API(), api.PathForce)
		return err == nil && slices.Equal(p.Lost, lost) && len(p.Survivors) == 1, fmt.Sprint(err, cluster.JSON(p))
	})
	step("force-quorum is allowed")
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
	step("quorum forced")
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
			t.Errorf("%s is not fenced by the operator's word: %s", v, cluster.JSON(h.Items))
		}
	}
	l, err := api.Get[api.List[api.Token]](ctx, stay.API(), api.PathTokens)
	if err != nil || !slices.ContainsFunc(l.Items, func(x api.Token) bool { return x.ID == tok.ID }) {
		t.Errorf("what was acknowledged is gone: %v %s", err, cluster.JSON(l.Items))
	}
	// The lost nodes return after all.
	for _, v := range lost {
		c.Node(v).Start()
	}
	n1 = stay
	voters(3)
	step("three vote again")
	c.Wait("all four nodes are online and no fence is pending", 60*time.Second, func() (bool, string) {
		s, err := stay.Status()
		away := slices.ContainsFunc(s.Nodes, func(n api.Node) bool { return n.State != api.NodeOnline })
		return err == nil && len(s.Nodes) == 4 && len(s.Fences) == 0 && !away, fmt.Sprint(err, cluster.JSON(s.Nodes))
	})
}

// TestForceAfterAPowerCut cuts the power of all machines and restarts one. Without a leader, that
// node has not loaded the members from its Raft log. It must still list the nodes that an operator
// gives up by forcing the quorum.
func TestForceAfterAPowerCut(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	c.Wait("all nodes report three voters", 60*time.Second, func() (bool, string) {
		for _, n := range c.Nodes {
			if q, err := n.Quorum(); err != nil || !q.Quorate || len(q.Voters) != 3 {
				return false, fmt.Sprint(n.Name, err, cluster.JSON(q))
			}
		}
		return true, ""
	})
	pauseAll(c.Nodes...)
	for _, n := range c.Nodes {
		n.Kill()
	}
	stay, ctx := c.Nodes[2], t.Context()
	stay.Start()

	var p api.ForcePlan
	c.Wait("force-quorum is allowed", 30*time.Second, func() (bool, string) {
		var err error
		p, err = api.Get[api.ForcePlan](ctx, stay.API(), api.PathForce)
		return err == nil, fmt.Sprint(err)
	})
	if !slices.Equal(p.Lost, []string{"n1", "n2"}) {
		t.Fatalf("the plan lists these nodes as lost: %v", p.Lost)
	}
	if _, err := api.Post[api.Done](ctx, stay.API(), api.PathForce,
		api.Force{Lost: p.Lost, Operator: "t", Confirm: p.Names()}); err != nil {
		t.Fatal(err)
	}
	c.Wait("no fence is pending", 30*time.Second, func() (bool, string) {
		s, err := stay.Status()
		return err == nil && s.Quorum.Quorate && len(s.Fences) == 0, fmt.Sprint(err, cluster.JSON(s.Fences))
	})
}
