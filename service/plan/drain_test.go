package plan

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestServicesLeaveADrainedNode(t *testing.T) {
	t.Parallel()
	db := &service.Service{Spec: service.Spec{Name: "db"},
		Owner: &service.Owner{Node: "n1", Incarnation: 1, Seq: 1, Phase: service.Started}}
	c := Cluster{Services: &service.State{Services: map[string]*service.Service{"db": db}}}
	for _, n := range []string{"n1", "n2", "n3"} {
		c.Nodes = append(c.Nodes, Node{Name: n, Incarnation: 1, Member: true, Up: true, Drained: n != "n3"})
	}
	if p := Next(c); len(p.Steps) != 1 || p.Steps[0].Do != Stop || p.Steps[0].To != "n3" {
		t.Errorf("the service does not move to the only node that is not drained: %+v", p)
	}
	c.Nodes[2].Drained = true
	if p := Next(c); len(p.Steps) != 0 || p.Waits["db"].For != ForNode {
		t.Errorf("a service that has nowhere to go must keep running: %+v", p)
	}
	db.Owner = nil
	if p := Next(c); len(p.Steps) != 0 || p.Waits["db"].Next != "clusteradm node undrain n3" {
		t.Errorf("a service must not start on a drained node: %+v", p)
	}
}
