package status

import (
	"fmt"
	"strings"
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
	for _, c := range []struct {
		ahead []int64 // seconds, by node; no means an older binary that omits it
		want  string
	}{
		{[]int64{0, 1, -40}, ""},
		{[]int64{0, hour, 2}, "the clock of node n2 is 1h0m0s ahead"},
		{[]int64{-hour, 0, 2}, "the clock of node n1 is 1h0m0s behind"},
		{[]int64{0, 0, -40 * 24 * hour}, "the clock of node n3 is 40 days behind"},
		{[]int64{0, hour}, "the clocks of the nodes differ"},
		{[]int64{0, 0, hour, hour}, "the clocks of the nodes differ"},
		{[]int64{0, no, no}, ""},
		{[]int64{no, no, no}, ""},
		{[]int64{hour}, ""},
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
		var got []string
		for _, x := range clockProblems(p, nodes) {
			got = append(got, x.What)
		}
		if s := strings.Join(got, "; "); s != c.want {
			t.Errorf("%v: %q, want %q", c.ahead, s, c.want)
		}
	}
}

// TestStatusOfAClockWithoutBattery checks that a node whose clock is in the past reports that as
// its first problem, because it explains why the node cannot reach the others.
func TestStatusOfAClockWithoutBattery(t *testing.T) {
	t.Parallel()
	p := View{Node: "n1", Members: &members.State{}, Storage: &storage.State{}, Stale: true}
	if s := Of(p); strings.Contains(s.Problems[0].What, "clock") {
		t.Errorf("the clock is right: %+v", s.Problems)
	}
	p.Keys.Early, p.Keys.Clock = time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC), time.Unix(60, 0)
	if s := Of(p); s.Problems[0].What != "the clock of node n1 says 1970-01-01" {
		t.Errorf("%+v", s.Problems)
	}
}
