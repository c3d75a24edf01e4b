package schedules

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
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

// savedRun is the record of a run in memory.
type savedRun struct {
	mu       sync.Mutex
	progress backupProgress
	result   api.ScheduleRun
}

func (s *savedRun) checkpoint(ctx context.Context, change func(*backupProgress, *api.ScheduleRun)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() == nil {
		change(&s.progress, &s.result)
	}
	return ctx.Err()
}

// The first leader's term ends while three volumes are waiting. The second leader must continue exactly
// those, and all at once, because their jobs are running.
func TestWaitingVolumeDelaysNoOtherAndNoneIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ids := volumeIDs(20)
		waiting := []string{ids[1], ids[5], ids[6]}
		var saved savedRun
		var transferring, resumed atomic.Int32
		pass := backupPass{checkpoint: saved.checkpoint, parallel: 1}
		pass.backUp = func(ctx context.Context, id string, yield func()) (api.RunItem, error) {
			if transferring.Add(1) > 1 {
				t.Error("two volumes transfer data, which would exceed the rate")
			}
			time.Sleep(time.Minute)
			transferring.Add(-1)
			if slices.Contains(waiting, id) {
				yield()
				<-ctx.Done()
			}
			return api.RunItem{Name: id}, ctx.Err()
		}
		term, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if err := pass.run(term, ids); err == nil || saved.result.Done != 17 {
			t.Fatalf("%d results are recorded: %v", saved.result.Done, err)
		}

		pass.backUp = func(_ context.Context, id string, _ func()) (api.RunItem, error) {
			resumed.Add(1)
			time.Sleep(time.Minute)
			if !slices.Contains(waiting, id) || resumed.Load() != 3 {
				t.Errorf("%s is backed up, and %d volumes have resumed", id, resumed.Load())
			}
			return api.RunItem{Name: id}, nil
		}
		if err := pass.run(t.Context(), ids); err != nil || saved.result.Done != 20 || saved.result.Total != 20 {
			t.Errorf("the result is %+v: %v", saved.result, err)
		}
	})
}

func TestStoppedRunStartsNoFurtherBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(time.Hour, func() { cancel(corejob.ErrEnded) })
		var stopped atomic.Int32
		pass := backupPass{checkpoint: new(savedRun).checkpoint, parallel: 2}
		pass.backUp = func(ctx context.Context, _ string, yield func()) (api.RunItem, error) {
			yield()
			<-ctx.Done()
			if errors.Is(context.Cause(ctx), corejob.ErrEnded) {
				stopped.Add(1)
			}
			return api.RunItem{}, ctx.Err()
		}
		if err := pass.run(ctx, volumeIDs(20)); err == nil || stopped.Load() != maxOpenBackups {
			t.Errorf("%d backups were stopped: %v", stopped.Load(), err)
		}
	})
}
