package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestForceQuorumDetectsNewerNonVoter uses three voters and one non-voter. One voter is paused
// during a change, and then the other two are lost. The non-voter has the change and the remaining
// voter does not, so the quorum can be forced only on the non-voter.
func TestForceQuorumDetectsNewerNonVoter(t *testing.T) {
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
	var q api.Quorum
	c.Wait("three vote", 60*time.Second, func() (bool, string) {
		var err error
		q, err = n1.Quorum()
		return err == nil && q.Quorate && len(q.Voters) == 3 && len(q.Online) == 3, fmt.Sprint(err, cluster.JSON(q))
	})
	var slow, listener *cluster.Node
	var lost []*cluster.Node
	for _, n := range c.Nodes {
		switch {
		case !slices.Contains(q.Voters, n.Name):
			listener = n
		case slow == nil && n.Name != q.Leader && n != n1:
			slow = n
		default:
			lost = append(lost, n)
		}
	}

	slow.Signal(syscall.SIGSTOP)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var tok api.Token
	for range 5 {
		var err error
		if tok, err = api.Post[api.Token](ctx, n1.API(), api.PathTokens, api.TokenCreate{}); err != nil {
			t.Fatal(err)
		}
	}
	waitTokenApplied(ctx, c, listener, tok)
	pauseAll(lost...)
	for _, n := range lost {
		n.Kill()
	}
	slow.Signal(syscall.SIGCONT)

	plan := func(n *cluster.Node) (p api.ForcePlan, err error) {
		c.Wait("force-quorum responds on "+n.Name, 40*time.Second, func() (bool, string) {
			p, err = api.Get[api.ForcePlan](ctx, n.API(), api.PathForce)
			return err == nil && len(p.Lost) == 2 || err != nil &&
				strings.Contains(err.Error(), "has a newer Raft log"), fmt.Sprint(err, cluster.JSON(p))
		})
		return p, err
	}
	if _, err := plan(slow); err == nil || !strings.Contains(err.Error(), listener.Name+" has a newer Raft log") {
		t.Errorf("force on %s, which lacks what %s has: %v", slow.Name, listener.Name, err)
	}
	p, err := plan(listener)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := api.Post[api.Done](ctx, listener.API(), api.PathForce,
		api.Force{Lost: p.Lost, Operator: "t", Confirm: p.Names()}); err != nil {
		t.Fatal(err)
	}
	l, err := api.Get[api.List[api.Token]](ctx, listener.API(), api.PathTokens)
	if err != nil || !slices.ContainsFunc(l.Items, func(x api.Token) bool { return x.ID == tok.ID }) {
		t.Errorf("an acknowledged change is gone: %v %s", err, cluster.JSON(l.Items))
	}
}
