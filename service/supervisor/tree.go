package supervisor

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/system/proctree"
)

// tree tracks all descendants of this process. An orphaned descendant becomes a child of this
// process.
type tree struct {
	mu    sync.Mutex
	waits map[int]chan syscall.WaitStatus // by PID: children whose exit status a caller awaits
}

func newTree() (*tree, error) {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, fmt.Errorf("become a child subreaper: %w", err)
	}
	return &tree{waits: map[int]chan syscall.WaitStatus{}}, nil
}

// start starts a program. The channel receives its exit status, even if its descendants are still
// running.
func (t *tree) start(argv []string, attr *syscall.ProcAttr) (int, <-chan syscall.WaitStatus, error) {
	t.mu.Lock() // reap must not collect the child before it is registered in t.waits
	defer t.mu.Unlock()
	//nolint:forbidigo // the tree reaps all descendants itself, and os/exec would compete with it
	pid, err := syscall.ForkExec(argv[0], argv, attr)
	if err != nil {
		return 0, nil, fmt.Errorf("run %s: %w", argv[0], err)
	}
	ended := make(chan syscall.WaitStatus, 1)
	t.waits[pid] = ended
	return pid, ended, nil
}

// reap reaps exited children until done is closed.
func (t *tree) reap(done <-chan struct{}) {
	c := make(chan os.Signal, 1)
	signal.Notify(c, syscall.SIGCHLD)
	defer signal.Stop(c)
	for {
		t.collect()
		select {
		case <-c:
		case <-done:
			return
		}
	}
}

func (t *tree) collect() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for {
		var ws syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &ws, syscall.WNOHANG, nil)
		switch {
		case errors.Is(err, syscall.EINTR):
		case err != nil || pid <= 0:
			return
		default:
			if c := t.waits[pid]; c != nil {
				c <- ws
				delete(t.waits, pid)
			}
		}
	}
}

// childless reports whether this process has no descendants. Checking for children is enough,
// because the topmost live descendant is a child of this process, or becomes one when its parent
// exits. A process listing would be unreliable, because a process can fork and exit during the
// scan.
func childless() (bool, error) {
	err := unix.Waitid(unix.P_ALL, 0, nil, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT|unix.WALL, nil)
	switch {
	case errors.Is(err, unix.ECHILD):
		return true, nil
	case err != nil && !errors.Is(err, unix.EINTR):
		return false, fmt.Errorf("check for child processes: %w", err)
	}
	return false, nil
}

// end kills all descendants of this process and returns the PIDs that are still alive after limit.
func (t *tree) end(limit time.Duration) ([]int, error) {
	for until := time.Now().Add(limit); ; {
		if none, err := childless(); err != nil || none {
			return nil, err
		}
		all, err := proctree.SignalDescendants(unix.SIGKILL)
		if err != nil {
			return nil, err
		}
		if time.Now().After(until) {
			if len(all) == 0 {
				return nil, errors.New("a child process is still running, but is not visible in /proc")
			}
			return proctree.PIDs(all), nil
		}
		time.Sleep(2 * time.Millisecond)
	}
}
