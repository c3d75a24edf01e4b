package workers

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/node/link"
)

// living watches the process of the worker whose death the cluster is told of
// (Kind.Mourned). That it died is what lets another node take its volumes over before the
// lease is over (SAFETY §1.15), so it is told within milliseconds: the kernel says it, not a
// silent socket.
type living struct {
	log  *zap.Logger
	kick chan struct{} // worker has changed

	mu     sync.Mutex
	worker string // incarnation; "": none lives
	known  bool   // a worker was seen since this control started
	seq    uint64
	wg     sync.WaitGroup
}

// livingSeq numbers the answers of every living in this process. The cluster orders them by the
// control process and this number, and one process opens its member again after a rollback.
var livingSeq atomic.Uint64

func newLiving(log *zap.Logger) *living {
	return &living{log: log, kick: make(chan struct{}, 1)}
}

// get is who lives, and the number of the answer; known is false before anybody was seen.
func (t *living) get() (worker string, seq uint64, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.worker, t.seq, t.known
}

func (t *living) set(worker string) {
	t.mu.Lock()
	t.worker, t.known = worker, true
	t.seq = livingSeq.Add(1)
	t.mu.Unlock()
	select {
	case t.kick <- struct{}{}:
	default:
	}
}

// born notes the worker that answers on the node's socket: it holds the lock that only
// one process has, so every other one is dead. It is watched until it ends or ctx does.
func (t *living) born(ctx context.Context, h link.WorkerHello) {
	if now, _, _ := t.get(); now == h.Incarnation {
		return // connected again; it is being watched
	}
	f, err := pidfd(h)
	if err != nil {
		// It is dead, or the kernel cannot tell (before 5.10): then leases run out by themselves.
		t.log.Warn("a worker cannot be watched", zap.String("worker", string(h.Kind)), zap.Int("pid", h.PID), zap.Error(err))
		return
	}
	t.set(h.Incarnation)
	t.wg.Go(func() {
		stop := context.AfterFunc(ctx, func() { _ = f.Close() })
		defer stop()
		if err := ended(f); err != nil {
			return // ctx is over; the next control watches it
		}
		_ = f.Close()
		t.log.Warn("a worker is dead", zap.String("worker", string(h.Kind)), zap.Int("pid", h.PID), zap.String("incarnation", h.Incarnation))
		if now, _, _ := t.get(); now == h.Incarnation {
			t.set("")
		}
	})
}

// pidfd opens the very process that said hello: its pid may belong to another by now.
func pidfd(h link.WorkerHello) (*os.File, error) {
	fd, err := unix.PidfdOpen(h.PID, unix.PIDFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("open pid %d: %w", h.PID, err)
	}
	f := os.NewFile(uintptr(fd), "pidfd")
	if st, err := link.StartTime(h.PID); err != nil || st != h.Start {
		_ = f.Close()
		return nil, fmt.Errorf("open pid %d: it is not the worker any more: %w", h.PID, os.ErrProcessDone)
	}
	return f, nil
}

// ended returns nil when every thread of the process is gone, and an error when f is closed before.
func ended(f *os.File) error {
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
