package feature

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestSettleNamesTheNodesThatLag(t *testing.T) {
	t.Parallel()
	clock := &localnodetest.SkippingClock{Manual: env.NewManual(env.Boot(time.Hour)), Tick: func() {}}
	d := Deps{Base: localnode.Base{Clock: clock}, Table: lease.NewTable(detect.Default(time.Minute), clock)}
	d.Table.Lead()
	for node, index := range map[string]uint64{"n1": 7, "n2": 8} {
		d.Table.RecordRenewal(lease.Renewal{Node: node, Incarnation: 1,
			Workers: map[string]api.Worker{string(ipc.Storage): {State: "serving", Index: index}}}, 1, nil)
	}
	if warning := d.Settle(t.Context(), 7); warning != "" {
		t.Errorf("a change that every node has applied gives the warning %q", warning)
	}
	if warning := d.Settle(t.Context(), 8); !strings.Contains(warning, "n1") || strings.Contains(warning, "n2") {
		t.Errorf("the warning %q must name only n1", warning)
	}
}
