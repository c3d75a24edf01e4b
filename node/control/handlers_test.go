package control

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// A node that has just started and has no quorum must not report that a volume does not exist.
func TestNotFoundWithoutQuorum(t *testing.T) {
	t.Parallel()
	_, err := status.Volume(status.View{Storage: &storage.State{}}, "v")
	if got := api.AsError(notFoundIn(status.View{Node: "n3"}, err)); got.Code != api.CodeNotFound {
		t.Errorf("with a quorum: %+v", got)
	}

	got := api.AsError(notFoundIn(status.View{Node: "n3", Stale: true, Index: 7}, err))
	if got.Code != api.CodeNoQuorum || got.Next != "clusteradm status" || !strings.Contains(got.Message, "may be out of date") {
		t.Errorf("without a quorum: %+v", got)
	}
}
