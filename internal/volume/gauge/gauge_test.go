package gauge

import (
	"context"
	"errors"
	"math"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// cachedDisk accepts every write at once, and takes its time in the flush.
type cachedDisk struct {
	rate     float64 // bytes per second
	overhead time.Duration
	size     int64
	failure  error

	mu      sync.Mutex
	dirty   int64
	longest time.Duration // of a flush
}

func (d *cachedDisk) Write(_ context.Context, p []byte, off int64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if off%commitSize != 0 || len(p)%commitSize != 0 || len(p) == 0 || off+int64(len(p)) > d.size {
		return errors.New("the write is unaligned or out of range")
	}
	d.dirty += int64(len(p))
	return d.failure
}

func (d *cachedDisk) Flush(context.Context) error {
	took := d.overhead + time.Duration(float64(d.dirty)/d.rate*float64(time.Second))
	d.dirty, d.longest = 0, max(d.longest, took)
	time.Sleep(took)
	return nil
}

func TestFiguresAreTrueAndTheQueueIsShort(t *testing.T) {
	for name, d := range map[string]*cachedDisk{
		"NVMe":       {rate: 3e9, overhead: 100 * time.Microsecond},
		"hard disk":  {rate: 180e6, overhead: 12 * time.Millisecond},
		"dying disk": {rate: 300e3, overhead: time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			d.size = 8 << 20
			got, err := Storage(t.Context(), d, d.size)
			if err != nil {
				t.Fatal(name, err)
			}
			commit := d.overhead.Seconds() + commitSize/d.rate
			for what, ratio := range map[string]float64{"throughput": float64(got.BytesPerSecond) / d.rate,
				"commit time": got.Commit.Seconds() / commit, "commit rate": got.CommitsPerSecond * commit} {
				if math.Abs(ratio-1) > 0.2 {
					t.Errorf("%s: the %s is %.2f of the true value", name, what, ratio)
				}
			}
			if d.longest > BurstTime*5/4 {
				t.Errorf("%s: another user could have waited for %v", name, d.longest)
			}
		})
	}
}

func TestAFailedWriteEndsTheMeasurement(t *testing.T) {
	d := &cachedDisk{rate: 1e9, size: MaxWrite, failure: syscall.ENOSPC}
	if _, err := Storage(t.Context(), d, d.size); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("got %v", err)
	}
}
