package hold

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/proctree"
)

// tree is all that descends from this process. One that loses its parent becomes our child.
type tree struct {
	mu    sync.Mutex
	waits map[int]chan syscall.WaitStatus // children that somebody started and waits for
}

func newTree() (*tree, error) {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, fmt.Errorf("become the parent of orphans: %w", err)
	}
	return &tree{waits: map[int]chan syscall.WaitStatus{}}, nil
}

// start runs a program. The channel gets how it ended, whoever else it has left behind.
func (t *tree) start(argv []string, attr *syscall.ProcAttr) (int, <-chan syscall.WaitStatus, error) {
	t.mu.Lock() // so that reap does not meet its end before it is known here
	defer t.mu.Unlock()
	pid, err := syscall.ForkExec(argv[0], argv, attr)
	if err != nil {
		return 0, nil, fmt.Errorf("run %s: %w", argv[0], err)
	}
	ended := make(chan syscall.WaitStatus, 1)
	t.waits[pid] = ended
	return pid, ended, nil
}

// reap collects the dead until done is closed.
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

// childless tells whether nothing is left below this process: the first of those that live is our
// child, or becomes it when its parent ends. A list of processes does not tell: one may fork and
// end while it is made.
func childless() (bool, error) {
	err := unix.Waitid(unix.P_ALL, 0, nil, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT|unix.WALL, nil)
	switch {
	case errors.Is(err, unix.ECHILD):
		return true, nil
	case err != nil && !errors.Is(err, unix.EINTR):
		return false, fmt.Errorf("look for children: %w", err)
	}
	return false, nil
}

// end kills everything below this process, and gives what still lives after limit.
func (t *tree) end(limit time.Duration) ([]int, error) {
	for until := time.Now().Add(limit); ; {
		if none, err := childless(); err != nil || none {
			return nil, err
		}
		all, err := proctree.Signal(proctree.IsChild, unix.SIGKILL)
		if err != nil {
			return nil, err
		}
		if time.Now().After(until) {
			if len(all) == 0 {
				return nil, errors.New("there is a process that /proc does not show")
			}
			return proctree.PIDs(all), nil
		}
		time.Sleep(2 * time.Millisecond)
	}
}
