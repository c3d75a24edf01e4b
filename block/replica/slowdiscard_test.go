package replica

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// serialUnmaps frees blocks one request at a time, as a filesystem does under the inode's lock.
type serialUnmaps struct {
	block.Device
	mu   sync.Mutex
	each time.Duration
}

func (d *serialUnmaps) Unmap(ctx context.Context, off, n int64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	time.Sleep(d.each)
	return d.Device.Unmap(ctx, off, n)
}

// The target runs up to 64 UNMAP commands at once if their ranges do not overlap, and Linux sends
// that many for fstrim or blkdiscard. Each disk frees 400 MiB per second.
func TestConcurrentDiscardsKeepTheSecondaryInSync(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	const commands = 64
	l := newLab(t, commands*core.MaxLen, "a", "b")
	l.opts = func(o *Options) { o.Store = &serialUnmaps{Device: o.Store, each: 40 * time.Millisecond} }
	l.start("b", true)
	l.start("a", true)
	v := l.serving().v
	epoch := v.State().Epoch
	var wg sync.WaitGroup
	for i := range int64(commands) {
		wg.Go(func() {
			if err := v.Device().Unmap(t.Context(), i*core.MaxLen, core.MaxLen); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if s := v.State(); s.Epoch != epoch {
		t.Errorf("the in-sync set has changed: %s", s.Why)
	}
}
