package nas

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nas/nasacl"
)

const (
	// minScanPause and maxScanPause limit the pause between two scans for changed files.
	minScanPause, maxScanPause = 2 * time.Second, 2 * time.Minute
	// scanPauseFactor is the ratio of that pause to the time of a scan.
	scanPauseFactor = 20
	// scanWorkers is the number of files that are changed at once. Each change waits for the log of XFS.
	scanWorkers = 8
	// maxRounds limits the scans for the files that were created during the previous scan.
	maxRounds = 3
	// maxSuspended limits scanState.suspended.
	maxSuspended = 1000
	// maxRetries limits scanJob.retries. A scan with that many failures is repeated as a whole.
	maxRetries = 10000
	// minScanSpace is the free space below which a scan enlarges no ACL. Clients cannot reach it.
	minScanSpace = headroom / 2
)

// scanJob is the policy of one share, and the progress of applying it to the share's files.
type scanJob struct {
	project uint32
	top     uint64 // the inode of the share's directory, which the main loop maintains
	policy  nasacl.Policy
	finder  gapFinder

	// Only the scanner uses these fields.
	since   time.Time // the files that have not changed since this time conform, except for retries
	retries failures  // those of the last complete scan
	rounds  int
	applies bool // the current scan applies the policy, and does not only look for gaps
	// knownGaps is scanState.gaps. Each scan checks those files again, because they may have been deleted.
	knownGaps map[inodeID]smbGap

	mu       sync.Mutex
	failures failures           // those of the current scan
	gaps     map[inodeID]smbGap // those of the current scan
	state    scanState
}

// inodeID is the number and the generation of an inode.
type inodeID struct {
	number     uint64
	generation uint32
}

func (x inode) id() inodeID { return inodeID{x.number, x.generation} }

// failures has the files that could not be updated, each with the policy that it still needs.
type failures map[inodeID]nasacl.Policy

// scanState is the progress of a scanJob.
type scanState struct {
	done             bool // the policy has been applied to all files, except for those that lastErr stands for
	checked, changed int  // the files of the current scan
	failed, lastErr  error
	suspended        map[uint32]bool // the owners who may not write
	// gaps has the findings of the last complete scan. It is replaced, never modified.
	gaps map[inodeID]smbGap
	// verified is the start of the last complete scan, or of the job.
	verified time.Time
	// period is the duration of the last complete scan and of the pause after it.
	period time.Duration
}

// delay returns how long a changed file may currently wait for its check, rounded up to seconds.
func (s scanState) delay() time.Duration {
	return max(minScanPause, s.period, time.Since(s.verified)).Truncate(time.Second) + time.Second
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

// scanOnce checks the files that may not conform, and returns the pause until the next scan. The jobs
// must have different projects.
func scanOnce(ctx context.Context, dir string, jobs []*scanJob) time.Duration {
	began, active := time.Now(), map[uint32]*scanJob{}
	for _, j := range jobs {
		state := j.progress()
		j.applies, j.knownGaps = j.policy.Confines() || !state.done || state.lastErr != nil, state.gaps
		if j.applies || j.finder.isActive() {
			if (began.Round(0).Sub(j.since.Round(0)) - began.Sub(j.since)).Abs() > time.Second {
				j.since = time.Time{} // the clock has been set, so the times of the files prove nothing
			}
			j.update(func(s *scanState) {
				s.checked, s.changed, s.failed, j.failures, j.gaps = 0, 0, nil, failures{}, map[inodeID]smbGap{}
			})
			active[j.project] = j
		}
	}
	if len(active) == 0 {
		return time.Hour
	}
	err := scanInodes(ctx, dir, active)
	if ctx.Err() != nil {
		return 0
	}
	took := time.Since(began)
	var anyFull, anyIncomplete, again bool
	for _, j := range active {
		j.update(func(s *scanState) {
			if j.applies {
				s.lastErr = cmp.Or(err, s.failed)
			}
			if err != nil || len(j.failures) >= maxRetries {
				anyIncomplete = true
				return
			}
			anyFull, s.gaps = anyFull || j.since.IsZero(), j.gaps
			j.since, j.retries, j.rounds, j.policy.Adopt = began, j.failures, j.rounds+1, false
			if len(j.gaps) < maxGaps && len(j.knownGaps) == maxGaps { // the files beyond the limit must be found again
				j.since = time.Time{}
			}
			if s.done = s.done || s.changed == 0 || j.rounds >= maxRounds; s.done {
				j.policy.Legacy = ""
			}
			again = again || !s.done
		})
	}
	pause := pauseAfter(took)
	if again {
		pause = 0
	} else if anyFull && !anyIncomplete { // the time of a full scan says nothing about that of the next scan
		pause = minScanPause
	}
	for _, j := range active {
		if j.since.Equal(began) {
			j.update(func(s *scanState) { s.verified, s.period = began, took+pause })
		}
	}
	return pause
}

func pauseAfter(scan time.Duration) time.Duration {
	return min(max(minScanPause, scanPauseFactor*scan), maxScanPause)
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
		if j := jobs[x.project]; j != nil && j.needsCheck(x) {
			queue <- x
		}
	}
	return nil
}

func (j *scanJob) needsCheck(x inode) bool {
	_, retry := j.retries[x.id()]
	return retry || j.knownGaps[x.id()] != noGap ||
		x.number != j.top && x.ctime >= j.since.Unix()-1 // the kernel's clock is coarse
}

func (j *scanJob) check(volume *os.File, x inode) {
	policy, retry := j.retries[x.id()]
	if !retry {
		policy = j.policy
	}
	var old, now nasacl.File
	var gap smbGap
	err := withInode(volume, x, func(path string) (err error) {
		if !j.applies {
			f, err := readPermissions(path)
			gap = j.finder.find(path, f)
			return err
		}
		var fs unix.Statfs_t
		if err := unix.Fstatfs(int(volume.Fd()), &fs); err != nil {
			return os.NewSyscallError("statfs", err)
		}
		old, now, err = applyPolicy(path, policy, int64(fs.Bavail)*fs.Bsize < minScanSpace)
		gap = j.finder.find(path, now)
		return err
	})
	j.update(func(s *scanState) {
		s.checked, s.failed = s.checked+1, cmp.Or(s.failed, err)
		if err != nil && len(j.failures) < maxRetries {
			j.failures[x.id()] = policy
		} else if err == nil && !now.Equal(old) {
			s.changed++
		}
		if gap != noGap && len(j.gaps) < maxGaps {
			j.gaps[x.id()] = gap
		}
		if owner, ok := nasacl.SuspendedUser(now.UID); ok && len(s.suspended) < maxSuspended {
			s.suspended[owner] = true
		}
	})
}
