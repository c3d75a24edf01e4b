package supervisor

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// exitWatcher watches the worker process whose exit is reported to the cluster (Kind.ReportDeath).
// That report allows another node to take over the worker's volumes before the lease expires
// (SAFETY §1.15). To detect the exit within milliseconds, it relies on a pidfd instead of waiting
// for the socket to go silent.
type exitWatcher struct {
	log  *zap.Logger
	kick chan struct{} // signaled when worker changes

	mu     sync.Mutex
	worker string // incarnation of the running worker, or ""
	known  bool   // a worker has been seen since this control process started
	seq    uint64
	wg     sync.WaitGroup
}

// observationSeq numbers the observations of all exitWatchers in this process. The cluster orders
// observations by control process and this number. The counter is global because the same process
// reopens its cluster member after a rollback.
var observationSeq atomic.Uint64

func newExitWatcher(log *zap.Logger) *exitWatcher {
	return &exitWatcher{log: log, kick: make(chan struct{}, 1)}
}

// get returns the incarnation of the running worker and the sequence number of that observation.
// The result known is false until a worker has been seen.
func (t *exitWatcher) get() (worker string, seq uint64, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.worker, t.seq, t.known
}

func (t *exitWatcher) set(worker string) {
	t.mu.Lock()
	t.worker, t.known = worker, true
	t.seq = observationSeq.Add(1)
	t.mu.Unlock()
	select {
	case t.kick <- struct{}{}:
	default:
	}
}

// watch records the worker that responded on the node's socket. That worker holds the exclusive
// lock file, so all earlier workers are dead. The worker is watched until it exits or ctx is done.
func (t *exitWatcher) watch(ctx context.Context, h ipc.WorkerHello) {
	if now, _, _ := t.get(); now == h.Incarnation {
		return // a reconnect; the worker is already being watched
	}
	f, err := pidfd(h)
	if err != nil {
		// The worker is dead, or the kernel is older than 5.10 and cannot watch it. Failover then
		// waits for the leases to expire.
		t.log.Warn("cannot monitor the worker process", zap.String("worker", string(h.Kind)),
			zap.Int("pid", h.PID), zap.Error(err))
		return
	}
	t.set(h.Incarnation)
	t.wg.Go(func() {
		stop := context.AfterFunc(ctx, func() { _ = f.Close() })
		defer stop()
		if err := waitExit(f); err != nil {
			return // ctx is done; the next control process watches the worker
		}
		_ = f.Close()
		t.log.Warn("worker exited", zap.String("worker", string(h.Kind)), zap.Int("pid", h.PID),
			zap.String("incarnation", h.Incarnation))
		if now, _, _ := t.get(); now == h.Incarnation {
			t.set("")
		}
	})
}

// pidfd opens a pidfd for the process that sent the hello. It checks the start time, because the
// PID may have been reused.
func pidfd(h ipc.WorkerHello) (*os.File, error) {
	fd, err := unix.PidfdOpen(h.PID, unix.PIDFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("open pid %d: %w", h.PID, err)
	}
	f := os.NewFile(uintptr(fd), "pidfd")
	if st, err := ipc.StartTime(h.PID); err != nil || st != h.Start {
		_ = f.Close()
		return nil, fmt.Errorf("open pid %d: the PID no longer belongs to the worker: %w", h.PID, os.ErrProcessDone)
	}
	return f, nil
}

// waitExit waits until all threads of the process have exited. It returns an error if f is closed
// first.
func waitExit(f *os.File) error {
	c, err := f.SyscallConn()
	if err != nil {
		return err
	}
	return c.Read(func(fd uintptr) bool {
		p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		n, err := unix.Poll(p, 0)
		return err == nil && n == 1 && p[0].Revents&unix.POLLIN != 0
	})
}
