package storage

import (
	"context"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The pause before a job is repeated grows from the first value to the second.
const (
	firstJobPause = time.Second
	lastJobPause  = 30 * time.Second
)

// snapshotJob runs one operation at a time in the background. Only the keeper's goroutine starts and
// stops it.
type snapshotJob struct {
	key    uint64
	cancel context.CancelFunc // nil if no operation is running
	wg     sync.WaitGroup

	mu    sync.Mutex
	state ipc.SnapshotProgress
}

// ensure replaces the running operation with run, unless both have the same key. The operation is
// repeated until it is stopped, so it must do nothing if its work is done. ended is called after
// each attempt.
func (j *snapshotJob) ensure(ctx context.Context, key uint64, ended func(), run func(context.Context) error) {
	if j.cancel != nil && j.key == key {
		return
	}
	j.stop()
	j.key = key
	ctx, j.cancel = context.WithCancel(ctx)
	j.wg.Go(func() {
		backoff := retry.Backoff{First: firstJobPause, Max: lastJobPause}
		for ctx.Err() == nil {
			if err := run(ctx); err != nil {
				j.update(func(p *ipc.SnapshotProgress) { p.Error = err.Error() })
			}
			ended()
			select {
			case <-ctx.Done():
			case <-time.After(backoff.Next()):
			}
		}
	})
}

func (j *snapshotJob) stop() {
	if j.cancel != nil {
		j.cancel()
		j.wg.Wait()
		j.cancel, j.state = nil, ipc.SnapshotProgress{}
	}
}

func (j *snapshotJob) update(change func(*ipc.SnapshotProgress)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	change(&j.state)
}

// begin resets the progress for an attempt that reads size bytes of the snapshot id.
func (j *snapshotJob) begin(id uint64, size int64) {
	j.update(func(p *ipc.SnapshotProgress) { p.ID, p.Done, p.Size = id, 0, size })
}

func (j *snapshotJob) advance(n int64) {
	j.update(func(p *ipc.SnapshotProgress) { p.Done, p.Error = min(p.Done+n, p.Size), "" })
}

func (j *snapshotJob) progress() ipc.SnapshotProgress {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.state
}
