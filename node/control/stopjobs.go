package control

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/files/jobfile"
	"github.com/blockhouse-san/blockhouse/internal/system/sched"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/feature/join"
	"github.com/blockhouse-san/blockhouse/node/feature/upgrade"
)

// If jobs of "lock run" are running and a start may follow, a stop takes the longer lease of a
// restart, leaves the node a member, and defers its last steps to a small process (FinishStop).
// A new control process cancels those steps when it has renewed the lease, and the jobs continue.
// Otherwise FinishStop kills the jobs and reports a clean stop, so the node is not fenced.

const (
	// jobKillTime is how long a stop waits for killed jobs to disappear.
	jobKillTime = 2 * time.Second
	jobPoll     = 20 * time.Millisecond
	// peerStopTime is how long a voter delays its own stop for the deferred stop of another node.
	// It covers the default restart window.
	peerStopTime = 8 * time.Second
)

// restartWindow returns how long a stop waits for the next start. The rest of the restart lease is
// the time to report the stop before the leader evicts the node.
func restartWindow(ttl time.Duration) time.Duration {
	lease := upgrade.Lease(ttl)
	return lease - max(4*time.Second, lease/5)
}

// FinishStopWorker is the word after "clusterd worker" that runs FinishStop.
const FinishStopWorker = "finish-stop"

// pendingStop is the content of the file at pendingStopPath. Removing the file cancels the stop.
type pendingStop struct {
	Deadline env.Boot          `json:"deadline"`
	Stop     join.DeferredStop `json:"stop"`
}

func pendingStopPath(runDir string) string { return filepath.Join(runDir, "pending-stop.json") }

// stopWorkers stops the workers and decides about the running jobs. It reports whether the
// remaining steps of the stop were deferred.
func (d *Daemon) stopWorkers(ctx context.Context) (deferred bool, err error) {
	path := jobfile.Path(d.cfg.RunDir)
	if running, _ := jobfile.AnyRunning(path); !running || !startMayFollow(ctx) || !d.extendLease(ctx) {
		defer endJobs(path, false, d.log)()
		return false, d.m.workers.Shutdown(ctx)
	}

	deadline := d.clock.Now().Add(restartWindow(d.cfg.Times().TTL))
	if err = d.m.workers.Shutdown(ctx); err == nil && d.clock.Now() < deadline {
		derr := d.deferStop(d.embedded.machineTime(deadline))
		if derr == nil {
			d.log.Info("lock run jobs keep running if clusterd restarts in time",
				zap.Duration("within", deadline.Sub(d.clock.Now())))
			return true, nil
		}
		d.log.Warn("cannot defer the stop until a restart; killing the lock run jobs", zap.Error(derr))
	}
	endJobs(path, true, d.log)()
	return false, err
}

// extendLease reports whether the node has obtained the longer lease of a restart.
func (d *Daemon) extendLease(ctx context.Context) bool {
	err := d.m.restarts.ExtendLease(ctx)
	if err != nil {
		d.log.Warn("cannot extend the lease; killing the lock run jobs", zap.Error(err))
	}
	return err == nil
}

// endJobs kills all jobs and prevents new ones until release is called. Unless search is set, it
// searches for their processes only if the job file shows a running job. A job that survives is
// reported by the proof of the stop.
func endJobs(path string, search bool, log *zap.Logger) (release func()) {
	release, err := jobfile.Revoke(path)
	if err != nil {
		log.Warn("cannot notify the lock run jobs that clusterd is stopping", zap.Error(err))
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
			log.Warn("lock run jobs were killed but have not exited", zap.Error(err))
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

// awaitDeferredStops delays the stop of this node while another node has yet to report a deferred
// stop, if the cluster would have no quorum to record that report without this node.
func (m *member) awaitDeferredStops(progress func()) {
	ctx, cancel := context.WithTimeout(m.ctx, peerStopTime)
	defer cancel()
	for logged := false; m.leaseLeft() > 0; logged = true {
		var all []members.Record
		m.cluster.Read(func(v machines.View) { all = v.Members.State().List() })
		node := needsVote(all, m.raft.Configuration().Voters(), m.identity().Node, func(r *members.Record) bool {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := api.Call(ctx, m.client(peer{Name: r.Name, API: r.Addresses.API}), routeReadIndex, api.None{})
			return err != nil && api.AsError(err).Code == api.CodeUnreachable
		})
		if node == "" {
			return
		}
		if !logged {
			m.log.Info("delaying the stop until another node has completed its stop or restart", zap.String("peer", node))
		}
		if progress != nil {
			progress()
		}
		if m.d.clock.Sleep(ctx, 100*time.Millisecond) != nil {
			return
		}
	}
}

// needsVote returns a node that is down under a restart lease, if the stop of self would end the
// quorum. Otherwise it returns "".
func needsVote(all []members.Record, voters []string, self string, down func(*members.Record) bool) (node string) {
	others := 0
	for _, r := range all {
		switch {
		case r.Name == self:
		case r.Lease > 0 && (r.Active() || r.Status == members.Evicted) && down(&r):
			node = r.Name
		case r.Active() && slices.Contains(voters, r.Name):
			others++
		}
	}
	if !slices.Contains(voters, self) || others != len(voters)/2 {
		return ""
	}
	return node
}
