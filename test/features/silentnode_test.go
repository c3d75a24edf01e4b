package features

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

func TestNewVolumeAvoidsANodeThatJustLostPower(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	leader := c.Leader()
	others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *cluster.Node) bool { return n == leader })
	admin := cluster.NewCaller(t, leader.API())
	// The node without this volume is the first choice for the next one.
	admin.CreateVolume(api.VolumeCreate{Name: "first", Size: 1 << 30, Replicas: 2, Node: leader.Name + "," + others[0].Name})
	others[1].PowerCut()
	if v := admin.CreateVolume(api.VolumeCreate{Name: "v", Size: 1 << 20, Replicas: 2}); slices.Contains(v.Replicas, others[1].Name) {
		t.Errorf("the replicas are on %v", v.Replicas)
	}
}
