package replica

import (
	"context"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// The writes of a volume with one replica are in no activity log, so they must be flushed before a
// second replica is added, even if State is called during the mode change.
func TestAddedReplicaFindsAllDurable(t *testing.T) {
	l := newLab(t, 1<<20, "a")
	a := l.start("a", true)
	l.serving()
	testwait.Until(t, "operations go straight to the store", patience, a.v.dev.direct.Load)
	if err := a.v.Device().WriteAt(context.Background(), fill(1, 4096), 0, 0); err != nil {
		t.Fatal(err)
	}

	a.store.Set(fault.Rule{Ops: fault.Flush, Delay: time.Microsecond}) // counts the flushes
	a.v.mu.Lock()
	a.v.mu.others = true
	a.v.updateState()
	a.v.mu.Unlock()
	l.change(func(c *Config) { c.Others = []Other{{Node: "b", State: "new", Since: c.Epoch + 1}} })
	testwait.Until(t, "the replica has the record", patience, func() bool { return len(a.v.State().Peers) == 1 })
	if a.store.Hits() == 0 {
		t.Error("there is a second replica, and what was written is not durable")
	}
}
