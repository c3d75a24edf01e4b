package targets

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestSecondWriterAdvice(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(*storage.State)
		want   int
	}{
		"one LUN":            {func(*storage.State) {}, 1},
		"several LUNs":       {func(st *storage.State) { st.Targets["a"].LUNs[2] = &storage.LUN{Volume: "w"} }, 1},
		"marked as shared":   {func(st *storage.State) { st.Targets["b"].LUNs[1].Shared = true }, 0},
		"no longer exported": {func(st *storage.State) { clear(st.Targets) }, 0},
	} {
		st := &storage.State{Volumes: map[string]*storage.Volume{"v": {Name: "db"}}, Targets: map[string]*storage.Target{}}
		for _, iqn := range []string{"a", "b"} {
			st.Targets[iqn] = &storage.Target{IQN: iqn, LUNs: map[int]*storage.LUN{1: {Target: iqn, Number: 1, Volume: "v"}}}
		}
		var l lease.Seen
		l.Left = time.Second
		l.Reports.Add(ipc.WritersFeature, ipc.WritersReport{"v": {"h1", "h2"}})
		c.change(st)
		if got := secondWriterAdvice(status.View{Storage: st, Leases: map[string]lease.Seen{"n1": l}}); len(got) != c.want {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}
