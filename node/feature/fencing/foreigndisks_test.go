package fencing

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

func TestReportsANodeThatOnlyAnOperatorCanFence(t *testing.T) {
	h := localnodetest.Lead(t, t.TempDir(), env.NewManual(env.Boot(time.Hour)))
	localnodetest.Populate(t, h.Raft, "n2", "switched", "rebooted")
	for node, incarnation := range map[string]uint64{"n2": 1, "switched": 1, "rebooted": 0} {
		localnodetest.Must(t, h.Raft, settings.Set{Key: fencing.BeyondKey(node), Value: fencing.BeyondValue(incarnation, "volume group vg0")})
	}
	localnodetest.Must(t, h.Raft, fencing.DeviceSet{Device: fencing.Device{Name: "pdu", Agent: "fence_dummy", Actions: []string{"off", "on"}}})
	localnodetest.Must(t, h.Raft, fencing.WaysSet{Ways: fencing.Ways{Node: "switched",
		Ways: []fencing.Way{{Name: "power", Uses: []fencing.Use{{Device: "pdu"}}}}}})

	var found []api.Problem
	h.Cluster().Read(func(v machines.View) { found = manualFenceProblems(v) })
	if len(found) != 1 || found[0].Name != "n2" || !strings.Contains(found[0].Cause, "volume group vg0") {
		t.Errorf("got %+v, want one problem of n2", found)
	}
}
