package faults

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestSilentLinkOfAService lets the port of a service's node forward nothing, on a network that only clients use.
// Status must report the service, and its advice must work.
func TestSilentLinkOfAService(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	f := newField(t, 3)
	clients, ports := f.net.Bridge("10.88.0.254/24"), map[string]*testnet.Port{}
	for i, n := range f.Nodes {
		ports[n.Name] = clients.Attach(f.port[n.Name].Node(), fmt.Sprintf("10.88.0.%d/24", i+1))
	}
	n1 := f.up().Nodes[0]
	run := func(command string) {
		t.Helper()
		if out, err := n1.Command(t.Context(), command); err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
	}
	unreachable := func() (api.Problem, bool) {
		problems := f.status().Problems
		if i := slices.IndexFunc(problems, func(p api.Problem) bool { return p.Code == api.ProblemServiceUnreachable }); i >= 0 {
			return problems[i], true
		}
		return api.Problem{}, false
	}
	run("clusteradm service add web --ip 10.88.0.50/24")
	run("clusteradm service move web n2")
	time.Sleep(15 * time.Second) // the other nodes report an address only after it has answered once
	if p, found := unreachable(); found {
		t.Fatalf("a healthy service is reported: %+v", p)
	}

	f.net.Drop(ports["n2"], nil)
	var p api.Problem
	f.Wait("status reports the service", time.Minute, func() (bool, string) {
		p, _ = unreachable()
		return p.Severity == api.HealthFaulted, fmt.Sprint(p)
	})
	if !strings.Contains(p.Cause, "n1, n3") {
		t.Errorf("the cause is %q", p.Cause)
	}
	run(p.Command)
	for range 25 {
		time.Sleep(time.Second)
		if p, found := unreachable(); found {
			t.Fatalf("the service is reported after its move: %+v", p)
		}
	}
}
