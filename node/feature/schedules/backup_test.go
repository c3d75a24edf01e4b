package schedules

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
)

func volumeIDs(n int) (ids []string) {
	for i := range n {
		ids = append(ids, fmt.Sprintf("v%02d", i))
	}
	return ids
}

// The checkpoint must not pass the waiting volume, because a new leader would leave it out.
func TestWaitingVolumeDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ids, resume := volumeIDs(20), make(chan struct{})
		var finished, transferring atomic.Int32
		var recorded []string
		go func() {
			time.Sleep(time.Hour)
			if finished.Load() != 19 || len(recorded) != 1 {
				t.Errorf("%d volumes have finished, and %v are recorded", finished.Load(), recorded)
			}
			close(resume)
		}()
		err := backUpAll(t.Context(), ids, 1, func(_ context.Context, id string, yield func()) (api.RunItem, error) {
			defer finished.Add(1)
			if transferring.Add(1) > 1 {
				t.Error("two volumes transfer data, which would exceed the rate")
			}
			time.Sleep(time.Minute)
			transferring.Add(-1)
			if id == ids[1] {
				yield()
				<-resume
			}
			return api.RunItem{Name: id}, nil
		}, func(_ context.Context, _ string, item api.RunItem) error {
			recorded = append(recorded, item.Name)
			return nil
		})
		if err != nil || !slices.Equal(recorded, ids) {
			t.Errorf("recorded %v: %v", recorded, err)
		}
	})
}

func TestStoppedRunStartsNoFurtherBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(time.Hour, func() { cancel(corejob.ErrEnded) })
		var stopped atomic.Int32
		err := backUpAll(ctx, volumeIDs(20), 2, func(ctx context.Context, _ string, yield func()) (api.RunItem, error) {
			yield()
			<-ctx.Done()
			if errors.Is(context.Cause(ctx), corejob.ErrEnded) {
				stopped.Add(1)
			}
			return api.RunItem{}, ctx.Err()
		}, nil)
		if err == nil || stopped.Load() != maxOpenBackups {
			t.Errorf("%d backups were stopped: %v", stopped.Load(), err)
		}
	})
}
