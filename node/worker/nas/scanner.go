package nas

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nasacl"
)

const (
	// minScanPause is the shortest pause between two scans for changed files.
	minScanPause = 2 * time.Second
	// scanPauseFactor is the ratio of that pause to the time of a scan.
	scanPauseFactor = 20
	// scanWorkers is the number of files that are changed at once. Each change waits for the log of XFS.
	scanWorkers = 8
	// maxRounds limits the scans for the files that were created during the previous scan.
	maxRounds = 3
	// maxSuspended limits scanState.suspended.
	maxSuspended = 1000
)

// scanJob is the policy of one share, and the progress of applying it to the share's files.
type scanJob struct {
	project uint32
	top     uint64 // the inode of the share's directory, which the main loop maintains
	policy  nasacl.Policy

	// Only the scanner uses these fields.
	since  time.Time // the files that have not changed since this time conform
	rounds int

	mu    sync.Mutex
	state scanState
}

// scanState is the progress of a scanJob.
type scanState struct {
	done             bool // the policy has been applied to all files
	checked, changed int  // the files of the current scan
	failed, lastErr  error
	suspended        map[uint32]bool // the owners who may not write
}

func (j *scanJob) update(change func(*scanState)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	change(&j.state)
}

func (j *scanJob) progress() (state scanState) {
	j.update(func(s *scanState) {
		state = *s
		state.suspended = maps.Clone(s.suspended)
	})
	return state
}

// scanner applies the policies of shares to their files in the background. Applying a policy twice
// changes nothing, so an interrupted scan is simply repeated.
type scanner struct {
	mu        sync.Mutex
	jobs      []*scanJob
	interrupt context.CancelFunc // ends the current scan or pause; may be nil
}

// set replaces the jobs. It interrupts the scan, which must not apply an outdated policy.
func (sc *scanner) set(jobs []*scanJob) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	if sc.interrupt != nil && !slices.Equal(jobs, sc.jobs) {
		sc.interrupt()
	}
	sc.jobs = jobs
}

// run scans the filesystem of a directory until ctx is done.
func (sc *scanner) run(ctx context.Context, dir string) {
	for ctx.Err() == nil {
		current, cancel := context.WithCancel(ctx)
		sc.mu.Lock()
		jobs := sc.jobs
		sc.interrupt = cancel
		sc.mu.Unlock()
		sleep(current, scanOnce(current, dir, jobs))
		cancel()
	}
}

// scanOnce checks the files that may not conform, and returns the pause until the next scan.
func scanOnce(ctx context.Context, dir string, jobs []*scanJob) time.Duration {
	began, active, full := time.Now(), map[uint32]*scanJob{}, false
	for _, j := range jobs {
		if j.policy.Confines() || !j.progress().done {
			if (began.Round(0).Sub(j.since.Round(0)) - began.Sub(j.since)).Abs() > time.Second {
				j.since = time.Time{} // the clock has been set, so the times of the files prove nothing
			}
			j.update(func(s *scanState) { s.checked, s.changed, s.failed = 0, 0, nil })
			active[j.project], full = j, full || j.since.IsZero()
		}
	}
	if len(active) == 0 {
		return time.Hour
	}
	err := scanInodes(ctx, dir, active)
	if ctx.Err() != nil {
		return 0
	}
	pause, proportional := minScanPause, scanPauseFactor*time.Since(began)
	if !full { // the time of a full scan says nothing about that of the next scan
		pause = max(pause, proportional)
	}
	for _, j := range active {
		j.update(func(s *scanState) {
			if s.lastErr = cmp.Or(err, s.failed); s.lastErr != nil {
				pause = max(retryInterval, proportional)
				return
			}
			j.since, j.rounds, j.policy.Adopt = began, j.rounds+1, false
			if s.done = s.done || s.changed == 0 || j.rounds >= maxRounds; s.done {
				j.policy.Legacy = ""
			}
		})
	}
	if slices.ContainsFunc(jobs, func(j *scanJob) bool { s := j.progress(); return !s.done && s.lastErr == nil }) {
		return 0
	}
	return pause
}

func scanInodes(ctx context.Context, dir string, jobs map[uint32]*scanJob) error {
	volume, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer volume.Close()
	var workers sync.WaitGroup
	defer workers.Wait()
	queue := make(chan inode)
	defer close(queue)
	for range scanWorkers {
		workers.Go(func() {
			for x := range queue {
				jobs[x.project].check(volume, x)
			}
		})
	}
	for x, err := range inodesOf(volume) {
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		if j := jobs[x.project]; j != nil && x.number != j.top && x.ctime >= j.since.Unix()-1 { // the kernel's clock is coarse
			queue <- x
		}
	}
	return nil
}

func (j *scanJob) check(volume *os.File, x inode) {
	var old, now nasacl.File
	err := withInode(volume, x, func(path string) (err error) {
		old, now, err = applyPolicy(path, j.policy)
		return err
	})
	j.update(func(s *scanState) {
		s.checked, s.failed = s.checked+1, cmp.Or(s.failed, err)
		if !now.Equal(old) {
			s.changed++
		}
		if owner, ok := nasacl.SuspendedUser(now.UID); ok && len(s.suspended) < maxSuspended {
			s.suspended[owner] = true
		}
	})
}
