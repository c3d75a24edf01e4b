package control

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/filelock"
	"github.com/blockhouse-san/blockhouse/internal/files/jobfile"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/node/feature/join"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// An flock on the file of the pending stop keeps FinishStop and a new control process apart.
// FinishStop holds it during each attempt to complete the stop. A control process holds it from its
// start until its first lease, and then removes the file. If the start fails before that, the
// kernel releases the flock and FinishStop continues.

const (
	// maxReportPause limits the backoff between two reports. A cluster that regains its quorum
	// evicts the node after one restart lease, and the report must arrive before that.
	maxReportPause = 2 * time.Second
	// olderControlTime is how long a control process may run without the flock before FinishStop
	// concludes that it belongs to a release that does not know the file.
	olderControlTime = 5 * time.Second
)

// FinishStop is the process that waits for clusterd to start again, and completes the stop if that
// does not happen. It repeats the report until it succeeds, clusterd has renewed the lease or the
// node's keys are gone. If ctx is canceled, it stops waiting and reports for a limited time.
func FinishStop(ctx context.Context, cfg config.Config, log *zap.Logger) error {
	f, err := os.Open(pendingStopPath(cfg.RunDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	s := &finisher{cfg: cfg, log: log, file: f}
	if err := json.NewDecoder(f).Decode(&s.pending); err != nil {
		return fmt.Errorf("read %s: %w", f.Name(), err)
	}
	// The PID file lets the removal of the package find this process. The stop does not need it.
	if lock, err := ipc.LockProcess(cfg.RunDir, FinishStopWorker, ""); err == nil {
		defer lock.Close()
	}
	s.report = func(ctx context.Context) error { return s.pending.Stop.Run(ctx, cfg) }
	return s.run(ctx)
}

// finisher is the state of FinishStop.
type finisher struct {
	cfg     config.Config
	log     *zap.Logger
	file    *os.File
	pending pendingStop
	report  func(context.Context) error
	begun   bool // begun is set by the first attempt.
}

func (s *finisher) run(ctx context.Context) error {
	var next, giveUp, unlockedSince time.Time
	var lastErr string
	backoff := retry.Backoff{First: 100 * time.Millisecond, Max: maxReportPause}
	for ; !s.canceled(); time.Sleep(jobPoll) {
		if ctx.Err() != nil && giveUp.IsZero() {
			giveUp = time.Now().Add(max(5*time.Second, s.cfg.Times().TTL))
		}
		if !giveUp.IsZero() && time.Now().After(giveUp) {
			return errors.New("terminated before the stop was reported: the locks of this node stay held until it " +
				"is fenced or returns")
		}
		err := filelock.Try(s.file, filelock.Exclusive)
		if errors.Is(err, filelock.ErrHeld) {
			unlockedSince = time.Time{}
			continue
		}
		if err != nil {
			return fmt.Errorf("lock %s: %w", s.file.Name(), err)
		}
		switch stopping, other := s.controlRuns(); {
		case s.canceled():
			return nil
		case stopping: // it still renews the lease
			unlockedSince = time.Time{}
		case !other:
			unlockedSince = time.Time{}
			if time.Now().Before(next) || ctx.Err() == nil && !s.due() {
				break
			}
			if err = s.attempt(context.WithoutCancel(ctx)); err == nil {
				s.log.Info("deferred node stop completed")
				return os.Remove(s.file.Name())
			}
			if errors.Is(err, join.ErrStopObsolete) {
				return errors.Join(err, os.Remove(s.file.Name()))
			}
			if err.Error() != lastErr {
				lastErr = err.Error()
				s.log.Warn("cannot report the node stop to the leader yet; retrying", zap.Error(err))
			}
			next = time.Now().Add(backoff.Next())
		case unlockedSince.IsZero():
			unlockedSince = time.Now()
		case time.Since(unlockedSince) > olderControlTime:
			return os.Remove(s.file.Name())
		}
		if err := filelock.Unlock(s.file); err != nil {
			return fmt.Errorf("unlock %s: %w", s.file.Name(), err)
		}
	}
	return nil
}

// canceled reports whether the file of the pending stop or the node's keys were removed.
func (s *finisher) canceled() bool {
	var st unix.Stat_t
	if unix.Fstat(int(s.file.Fd()), &st) == nil && st.Nlink == 0 {
		return true
	}
	_, err := os.Stat(pkiDir(s.cfg))
	return errors.Is(err, fs.ErrNotExist)
}

// controlRuns reports which control process is alive: the one that deferred the stop, or another
// one.
func (s *finisher) controlRuns() (stopping, other bool) {
	p, _ := ipc.ReadPID(ipc.PIDFile(s.cfg.RunDir, "clusterd"))
	alive, same := p.Alive(), p.Incarnation == fmt.Sprint(s.pending.Stop.Stopping.Control)
	return alive && same, alive && !same
}

// due reports whether the restart window is over or the last job has ended.
func (s *finisher) due() bool {
	running, err := jobfile.AnyRunning(jobfile.Path(s.cfg.RunDir))
	return (env.Real{}).Now() >= s.pending.Deadline || err == nil && !running
}

// attempt kills the jobs and reports the stop. It is interrupted if a control process starts.
func (s *finisher) attempt(ctx context.Context) error {
	if !s.begun {
		s.log.Info("clusterd was not restarted; killing the lock run jobs and completing the node stop")
	}
	defer endJobs(jobfile.Path(s.cfg.RunDir), !s.begun, s.log)()
	s.begun = true
	// The report states that the workers have ended, but a failed start may have left new ones.
	var left error
	for _, kind := range []ipc.Kind{ipc.Storage, ipc.Locks, ipc.Services} {
		if p, _ := ipc.ReadPID(ipc.PIDFile(s.cfg.RunDir, string(kind))); p.Alive() {
			left = errors.Join(left, fmt.Errorf("the %s worker is still running", kind), syscall.Kill(p.PID, syscall.SIGTERM))
		}
	}
	if left != nil {
		return left
	}

	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(jobPoll) {
			if _, other := s.controlRuns(); other {
				break
			}
		}
		cancel()
	})
	return s.report(ctx)
}

// suspendedStop is a deferred stop that a starting control process holds back. A nil value means
// that no stop is pending.
type suspendedStop struct {
	file *os.File
	once sync.Once
}

// suspendPendingStop keeps FinishStop from completing a deferred stop. If an attempt is under way,
// suspendPendingStop waits for its end.
func suspendPendingStop(runDir string) (*suspendedStop, error) {
	f, err := os.Open(pendingStopPath(runDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		if err = filelock.Lock(f, filelock.Exclusive); err == nil {
			return &suspendedStop{file: f}, nil
		}
		_ = f.Close()
	}
	return nil, fmt.Errorf("suspend the pending stop: %w", err)
}

// cancel cancels the stop. The caller has renewed the node's lease.
func (s *suspendedStop) cancel(log *zap.Logger) {
	if s == nil {
		return
	}
	s.once.Do(func() {
		if err := os.Remove(s.file.Name()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			log.Warn("cannot cancel the pending stop; it stays suspended while this process runs", zap.Error(err))
			return
		}
		s.release()
	})
}

// release lets FinishStop continue, unless the stop was canceled.
func (s *suspendedStop) release() {
	if s != nil {
		_ = s.file.Close()
	}
}
