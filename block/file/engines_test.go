package file

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
)

// load makes it look as if a store had submitted busyRequests in the time until now.
func (g *engine) load(took time.Duration, now time.Time) *ownEngine {
	kernel.Lock()
	g.countedAt = now.Add(-took)
	kernel.Unlock()
	g.requests.Store(busyRequests)
	g.checkLoad(now)
	return g.own.Load()
}

// This test is not parallel, because the engines belong to the process.
func TestBusyStoresGetTheirOwnEngines(t *testing.T) {
	var stores [4]*File
	for i := range stores {
		stores[i] = direct(t, 4096)
		defer stores[i].Close()
		if !stores[i].StartsReads() {
			t.Fatal("the kernel does no asynchronous I/O here")
		}
	}
	now := time.Now()
	first, second := stores[0].engine.load(busyTime, now), stores[1].engine.load(busyTime, now)
	if first == nil || second == nil || first == second {
		t.Fatalf("two busy stores have the engines %p and %p", first, second)
	}
	if stores[2].engine.load(2*busyTime, now) != nil {
		t.Error("a quiet store has its own engine")
	}
	now = now.Add(2 * quietTime)
	stores[0].engine.load(busyTime, now)
	if stores[3].engine.load(busyTime, now) != second || stores[1].engine.own.Load() != nil {
		t.Error("the engine of a store that is no longer busy was not passed on")
	}
	for _, s := range stores {
		end := blocktest.NewEnd()
		s.StartRead(block.Alloc(4096), 0, end)
		s.Push()
		if err := end.Wait(); err != nil {
			t.Error(err)
		}
	}
}
