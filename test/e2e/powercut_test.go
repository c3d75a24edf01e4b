package e2e

import (
	"context"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestFirstNodeUpAfterPowerCut checks the first node that is up after a power cut, which has no cluster
// state yet. It must neither report a volume as missing nor dissolve the cluster as if it were the
// last member.
func TestFirstNodeUpAfterPowerCut(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	lun(t, c, "n3", 1<<20)
	pauseAll(c.Nodes...)
	for _, n := range c.Nodes {
		n.PowerCut()
	}
	n3 := c.Node("n3")
	n3.Start()

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if v, err := api.Get[api.Volume](ctx, n3.API(), api.PathVolumes+"/v1"); err != nil &&
		api.AsError(err).Code != api.CodeNoQuorum {
		t.Errorf("volume v1 is %s, %v", cluster.JSON(v), err)
	}
	if _, err := api.Post[api.Done](ctx, n3.API(), api.PathLeave, api.Leave{Force: true}); err == nil ||
		api.AsError(err).Code != api.CodeNoQuorum {
		t.Errorf("leave --force without a quorum: %v", err)
	}

	c.Node("n1").Start()
	c.Wait("n3 is a member with its volume", 60*time.Second, func() (bool, string) {
		v, err := api.Get[api.Volume](t.Context(), n3.API(), api.PathVolumes+"/v1")
		return err == nil && v.Primary == "n3" && v.Health == api.HealthDegraded, cluster.JSON(v)
	})
}
