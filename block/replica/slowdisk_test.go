package replica

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// The runner times the backing store, also if it is asynchronous, and the slow replica leaves and returns.
func TestSlowDiskLeavesAndReturns(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	l := newLab(t, 8<<20, "a", "b", "c")
	l.opts = func(o *Options) {
		o.Store, o.ClusterFormat = fault.Starts(o.Store), func() uint32 { return core.FormatWithLatencies }
	}
	c := l.start("c", true)
	l.start("b", true)
	l.start("a", true)
	v, data := l.serving().v, block.Alloc(4096)
	writeUntil := func(inSync bool) {
		t.Helper()
		for end := time.Now().Add(2 * time.Minute); ; time.Sleep(20 * time.Millisecond) {
			record, s := l.record(), v.State()
			if record.InSync("c") == inSync && (len(s.SlowDisks) == 0) == inSync {
				return
			}
			if err := v.Device().WriteAt(t.Context(), data, time.Now().UnixMilli()%2048*4096, 0); err != nil || time.Now().After(end) {
				t.Fatalf("write: %v; the record: %+v; the primary: %+v", err, record, s)
			}
		}
	}
	writeUntil(true)
	c.store.Set(fault.Rule{Ops: fault.Write, Delay: 300 * time.Millisecond})
	writeUntil(false)
	if d := v.State().SlowDisks[0]; d.Node != "c" || d.Flushes || d.Latency < 300*time.Millisecond {
		t.Errorf("the slow disk is %+v", d)
	}
	c.store.Set()
	writeUntil(true)
}

// hardDisk performs one write at a time.
type hardDisk struct {
	block.Device
	mu sync.Mutex
}

func (d *hardDisk) WriteAt(ctx context.Context, p []byte, off int64, fl block.Flags) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	time.Sleep(10 * time.Millisecond)
	return d.Device.WriteAt(ctx, p, off, fl)
}

// A queue of 256 writes takes 2.5 s on every replica.
func TestDeepQueueOnHardDisks(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	l := newLab(t, 8<<20, "a", "b", "c")
	l.opts = func(o *Options) {
		o.Store, o.ClusterFormat = &hardDisk{Device: o.Store}, func() uint32 { return core.FormatWithLatencies }
	}
	for _, name := range []string{"c", "b", "a"} {
		l.start(name, true)
	}
	v := l.serving().v
	l.inSync(3)
	epoch := v.State().Epoch
	var wg sync.WaitGroup
	for i := range int64(256) {
		wg.Go(func() {
			for range 2 {
				if err := v.Device().WriteAt(t.Context(), block.Alloc(4096), i*4096, 0); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	if s := v.State(); s.Epoch != epoch {
		t.Errorf("the in-sync set has changed: %s", s.Why)
	}
}
