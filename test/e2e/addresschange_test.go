package e2e

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestNodeAddressesChange changes the address of one node, and then of all nodes, two of which swap
// addresses. An operator has to supply the new addresses of those two.
func TestNodeAddressesChange(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	n3.Stop()
	n3.Move(c.Spare())
	n3.Start()
	waitNodesServing(c, n1, 3)

	for _, n := range c.Nodes {
		n.Shutdown()
	}
	was2, was3 := n2.IP, n3.IP
	n1.Move(c.Spare())
	n2.Move(was3)
	n3.Move(was2)
	c.Start()
	for _, n := range []*cluster.Node{n2, n3} {
		if _, err := api.Post[api.Done](t.Context(), n1.API(), api.PathNodes+"/"+n.Name+"/address",
			api.NodeAddress{Address: n.IP}); err != nil {
			t.Fatal(err)
		}
	}
	waitNodesServing(c, n2, 3)
	c.Wait("every node at its new address in the log", time.Minute, func() (bool, string) {
		s, err := n2.Status()
		right := err == nil
		for i, n := range s.Nodes {
			right = right && n.Raft == c.Nodes[i].IP+":7421"
		}
		return right, cluster.JSON(s.Nodes)
	})
}
