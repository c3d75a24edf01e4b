package status

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// TestStatusOfClocks checks that the majority of clocks is assumed to be right. If no majority
// agrees, no single node is blamed.
func TestStatusOfClocks(t *testing.T) {
	t.Parallel()
	const hour, no = 3600, -1 << 40
	skewed := func(node string) []wantProblem { return []wantProblem{degraded(api.ProblemNodeClockSkew, node, "")} }
	differ := []wantProblem{degraded(api.ProblemClusterClocksDiffer, wholeCluster, "")}
	for _, c := range []struct {
		ahead []int64 // seconds, by node; no means that the node has not reported its clock
		want  []wantProblem
	}{
		{[]int64{0, 1, -40}, nil},
		{[]int64{0, hour, 2}, skewed("n2")},
		{[]int64{-hour, 0, 2}, skewed("n1")},
		{[]int64{0, 0, -40 * 24 * hour}, skewed("n3")},
		{[]int64{0, hour}, differ},
		{[]int64{0, 0, hour, hour}, differ},
		{[]int64{0, no, no}, nil},
		{[]int64{no, no, no}, nil},
		{[]int64{hour}, nil},
	} {
		p := View{Leases: map[string]lease.Seen{}}
		var nodes []api.Node
		for i, s := range c.ahead {
			n := fmt.Sprint("n", i+1)
			nodes = append(nodes, api.Node{Name: n, State: api.NodeOnline})
			var clock int64
			if s != no {
				clock = time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC).Unix() + s
			}
			p.Leases[n] = lease.Seen{Left: time.Second, Renewal: lease.Renewal{Clock: clock}}
		}
		checkProblems(t, fmt.Sprint(c.ahead), clockProblems(p, nodes), c.want...)
	}
}

// TestStatusOfAClockWithoutBattery checks that a node whose clock is in the past reports that as
// its first problem, because it explains why the node cannot reach the others.
func TestStatusOfAClockWithoutBattery(t *testing.T) {
	t.Parallel()
	p := View{Node: "n1", Members: &members.State{}, Storage: &storage.State{}, Stale: true}
	if s := Of(p); s.Problems[0].Code == api.ProblemNodeClockBeforeCertificate {
		t.Errorf("the clock is right: %+v", s.Problems)
	}
	p.Keys.Early, p.Keys.Clock = time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC), time.Unix(60, 0)
	checkProblems(t, "", Of(p).Problems[:1], faulted(api.ProblemNodeClockBeforeCertificate, "n1", ""))
}
