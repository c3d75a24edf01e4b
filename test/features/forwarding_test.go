package features

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestEveryNodeReportsAnUnreachableStore checks that a follower passes on the leader's error about
// a server that is down. It must not take that error for an unreachable leader.
func TestEveryNodeReportsAnUnreachableStore(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	request := api.VolumeCreate{Name: "remote", Store: "nbd://" + c.Spare() + ":10809/disk"}
	for _, n := range c.Nodes {
		_, err := api.Post[api.Volume](t.Context(), n.API(), api.PathVolumes, request)
		if err == nil || api.AsError(err).Code != api.CodeUnreachable {
			t.Errorf("%s returned %v, want the code %s", n.Name, err, api.CodeUnreachable)
		}
	}
}
