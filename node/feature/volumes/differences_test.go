package volumes

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The previous leader may have shown a difference without committing it.
func TestNewLeaderWaitsForAReportedDifference(t *testing.T) {
	t.Parallel()
	m, v, says := threeCopies(t)
	m.Lead = leader.New(t.Context(), leader.Deps{Base: m.Base, Table: m.Table})
	says("n2", ipc.VolumeReport{Replica: &replica.State{}})
	says("n3", ipc.VolumeReport{Replica: &replica.State{}})
	late := time.AfterFunc(20*time.Millisecond, func() {
		says("n1", ipc.VolumeReport{Replica: &replica.State{Verify: replica.Verify{State: "done", Ended: time.Now(), Open: 4096}}})
	})
	defer late.Stop()
	_, err := m.replicaAdd(t.Context(), api.Principal{Role: api.RoleAdmin}, &v, api.ReplicaAdd{}, false)
	if err == nil || !strings.Contains(err.Error(), "the replicas differ") {
		t.Errorf("the primary was about to report a difference, but the addition of a replica returned %v", err)
	}
}
