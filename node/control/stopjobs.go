package control

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/jobfile"
	"github.com/blockhouse-san/blockhouse/internal/sched"
	"github.com/blockhouse-san/blockhouse/node/joins"
	"github.com/blockhouse-san/blockhouse/node/link"
)

// A stop cannot know whether a start will follow. If jobs of "lock run" are running, it therefore
// takes the longer lease of a restart, leaves the node a member, and defers its last steps to a
// small process (FinishStop). A new control process cancels those steps, and the jobs continue.
// Otherwise that process kills the jobs and reports a clean stop, so the node is not fenced.

const (
	// restartWindow is how long a stop waits for the next start. It leaves time to report the stop
	// before the leader evicts the node: the longer lease lasts at least 10 s, and so does the wait
	// for a node that does not stop a lockspace (SAFETY §5.1).
	restartWindow = 6 * time.Second
	// jobKillTime is how long a stop waits for killed jobs to disappear.
	jobKillTime = 2 * time.Second
	jobPoll     = 20 * time.Millisecond
)

// FinishStopWorker is the word after "clusterd worker" that runs FinishStop.
const FinishStopWorker = "finish-stop"

// pendingStop is the content of the file at pendingStopPath. Removing the file cancels the stop.
type pendingStop struct {
	Deadline env.Boot           `json:"deadline"`
	Stop     joins.DeferredStop `json:"stop"`
}

func pendingStopPath(runDir string) string { return filepath.Join(runDir, "pending-stop.json") }

// stopWorkers stops the workers and decides about the running jobs. It reports whether the
// remaining steps of the stop were deferred.
func (d *Daemon) stopWorkers(ctx context.Context) (deferred bool, err error) {
	path := jobfile.Path(d.cfg.RunDir)
	if running, _ := jobfile.AnyRunning(path); !running || systemIsStopping(ctx) || !d.extendLease(ctx) {
		defer endJobs(path, false, d.log)()
		return false, d.m.workers.Shutdown(ctx)
	}

	deadline := d.clock.Now().Add(restartWindow)
	if err = d.m.workers.Shutdown(ctx); err == nil && d.clock.Now() < deadline {
		derr := d.deferStop(deadline)
		if derr == nil {
			d.log.Info("jobs of lock run continue if clusterd starts again in time", zap.Duration("within", deadline.Sub(d.clock.Now())))
			return true, nil
		}
		d.log.Warn("cannot wait for a restart, so the jobs of lock run are killed", zap.Error(derr))
	}
	endJobs(path, true, d.log)()
	return false, err
}

// extendLease reports whether the node has obtained the longer lease of a restart.
func (d *Daemon) extendLease(ctx context.Context) bool {
	err := d.m.restarts.Stay(ctx)
	if err != nil {
		d.log.Warn("cannot extend the lease, so the jobs of lock run are killed", zap.Error(err))
	}
	return err == nil
}

// systemIsStopping reports whether systemd is shutting the machine down. No start follows then,
// and the network may be gone before a deferred stop is reported.
func systemIsStopping(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	state, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output() // it fails in most states
	return strings.TrimSpace(string(state)) == "stopping" || ctx.Err() != nil
}

// endJobs kills all jobs and prevents new ones until release is called. Unless search is set, it
// searches for their processes only if the job file shows a running job. A job that survives is
// reported by the proof of the stop.
func endJobs(path string, search bool, log *zap.Logger) (release func()) {
	release, err := jobfile.Revoke(path)
	if err != nil {
		log.Warn("cannot tell the jobs of lock run that clusterd is stopping", zap.Error(err))
		release = func() {}
	}
	if running, _ := jobfile.AnyRunning(path); !running && !search {
		return release
	}
	for end := time.Now().Add(jobKillTime); ; time.Sleep(jobPoll) {
		gone, err := jobfile.KillAll(path)
		if gone {
			return release
		}
		if time.Now().After(end) {
			log.Warn("jobs of lock run were killed but have not ended", zap.Error(err))
			return release
		}
	}
}

// deferStop starts the process that finishes the stop at the deadline.
func (d *Daemon) deferStop(deadline env.Boot) error {
	b, err := json.Marshal(pendingStop{deadline, d.m.joins.DeferStop()})
	if err != nil {
		return err
	}
	if err := os.WriteFile(pendingStopPath(d.cfg.RunDir), b, 0o600); err != nil {
		return err
	}
	cmd := d.workerCommand(FinishStopWorker)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // signals to control's group do not reach it
	if err := sched.Start(cmd); err != nil {
		return err
	}
	return cmd.Process.Release()
}

// FinishStop is the process that waits for clusterd to start again, and completes the stop if that
// does not happen. It completes the stop early when the last job ends or ctx is canceled.
func FinishStop(ctx context.Context, cfg config.Config, log *zap.Logger) error {
	f, err := os.Open(pendingStopPath(cfg.RunDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	var pending pendingStop
	if err := json.NewDecoder(f).Decode(&pending); err != nil {
		return fmt.Errorf("read %s: %w", f.Name(), err)
	}
	canceled := func() bool {
		var st unix.Stat_t
		if unix.Fstat(int(f.Fd()), &st) == nil && st.Nlink == 0 {
			return true
		}
		// The control process of an older release does not know the file.
		p, _ := link.ReadPID(link.PIDFile(cfg.RunDir, "clusterd"))
		return p.Alive() && p.Incarnation != fmt.Sprint(pending.Stop.Stopping.Control)
	}

	jobs := jobfile.Path(cfg.RunDir)
	for ctx.Err() == nil && (env.Real{}).Now() < pending.Deadline && !canceled() {
		if running, err := jobfile.AnyRunning(jobs); err == nil && !running {
			break
		}
		time.Sleep(jobPoll)
	}
	// From here on, a new control process waits in cancelPendingStop until this process exits.
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", f.Name(), err)
	}
	if canceled() {
		return nil
	}
	log.Info("clusterd was not started again: ending the jobs of lock run and completing the stop")
	defer endJobs(jobs, true, log)()
	if err := pending.Stop.Run(context.WithoutCancel(ctx), cfg); err != nil {
		log.Info("the locks of this node stay held until it is fenced or returns", zap.Error(err))
	}
	return nil
}

// cancelPendingStop cancels a deferred stop. If FinishStop has already begun to complete the stop,
// cancelPendingStop waits for it.
func cancelPendingStop(runDir string) error {
	f, err := os.Open(pendingStopPath(runDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		defer f.Close()
		if err = unix.Flock(int(f.Fd()), unix.LOCK_EX); err == nil {
			err = os.Remove(f.Name())
		}
	}
	if err != nil {
		return fmt.Errorf("cancel the pending stop: %w", err)
	}
	return nil
}
