package hostdisk

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Watch keeps following a volume while another one hangs, and reports a repeated error once.
func TestWatch(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var calls atomic.Int32
	var reports sync.Map
	Watch(ctx, time.Millisecond, func() ([]string, error) { return []string{"hangs", "fails"}, nil },
		func(ctx context.Context, volume string) error {
			if volume == "hangs" {
				<-ctx.Done()
			} else if calls.Add(1) == 4 {
				cancel()
			}
			return errors.New("no path")
		}, func(volume string, _ error) {
			if _, again := reports.LoadOrStore(volume, true); again {
				t.Errorf("the error of %s is reported again", volume)
			}
		})
	if _, reported := reports.Load("fails"); calls.Load() < 4 || !reported {
		t.Errorf("followed %d times; reported: %v", calls.Load(), reported)
	}
}
