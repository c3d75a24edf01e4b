package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestStatusReportsBlockedPort makes a node's firewall reject new connections on two ports. Established
// connections keep working, so there is no other symptom, and status must name the ports.
func TestStatusReportsBlockedPort(t *testing.T) {
	t.Parallel()
	d := newTwoNodeCluster(t)
	q, err := d.Nodes[0].Quorum()
	if err != nil {
		t.Fatal(err)
	}
	i := 0
	if q.Leader == "n1" {
		i = 1
	}
	n := d.Nodes[i]
	unreachable := func(s api.Status, port string) bool {
		return slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Code == api.ProblemNodePortUnreachable && p.Name == n.Name && strings.Contains(p.What, "port "+port)
		})
	}

	for _, port := range []int{7420, 7421} {
		d.ports[i].Reject(testnet.Traffic{DestinationPort: port, NewConnections: true})
	}
	d.Wait("status reports both ports", 60*time.Second, func() (bool, string) {
		s, err := d.Nodes[0].Status()
		return err == nil && unreachable(s, "7420") && unreachable(s, "7421"), fmt.Sprint(err, cluster.JSON(s.Problems))
	})
	d.net.Heal()
	d.Wait("status no longer reports a port", 60*time.Second, func() (bool, string) {
		s, err := d.Nodes[0].Status()
		return err == nil && !slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Code == api.ProblemNodePortUnreachable || p.Code == api.ProblemNodeDLMUnreachable
		}), fmt.Sprint(err, cluster.JSON(s.Problems))
	})
}
