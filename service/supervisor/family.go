package supervisor

import (
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/system/proctree"
)

// Family is a command and all its descendants, including those that daemonize. A process that has a
// Family must not start or wait for any other child.
type Family struct {
	tree  *tree
	ended <-chan syscall.WaitStatus
	alone chan struct{}
	done  chan struct{}
	wg    sync.WaitGroup
}

// StartFamily starts a program. The arguments have the same meaning as for syscall.ForkExec.
func StartFamily(path string, argv []string, attr *syscall.ProcAttr) (*Family, error) {
	t, err := newTree()
	if err != nil {
		return nil, err
	}
	t.mu.Lock() // collect must not reap the child before it is registered in t.waits
	defer t.mu.Unlock()
	//nolint:forbidigo // the tree reaps all descendants itself, and os/exec would compete with it
	pid, err := syscall.ForkExec(path, argv, attr)
	if err != nil {
		return nil, fmt.Errorf("run %s: %w", path, err)
	}

	ended := make(chan syscall.WaitStatus, 1)
	t.waits[pid] = ended
	f := &Family{tree: t, ended: ended, alone: make(chan struct{}), done: make(chan struct{})}
	f.wg.Go(f.reap)
	return f, nil
}

// reap reaps exited processes until none is left or the family is closed.
func (f *Family) reap() {
	c := make(chan os.Signal, 1)
	signal.Notify(c, syscall.SIGCHLD)
	defer signal.Stop(c)
	for {
		f.tree.collect()
		if none, err := childless(); err == nil && none {
			close(f.alone)
			return
		}
		select {
		case <-c:
		case <-f.done:
			return
		}
	}
}

// Close stops reaping the family, even if some of its processes are still running.
func (f *Family) Close() {
	close(f.done)
	f.wg.Wait()
}

// Ended returns a channel that receives the exit status of the command itself.
func (f *Family) Ended() <-chan syscall.WaitStatus { return f.ended }

// Alone returns a channel that is closed when no process of the family is left. The channel of
// Ended has its value by then.
func (f *Family) Alone() <-chan struct{} { return f.alone }

// Left returns the PIDs of the processes that are alive, or nil if /proc cannot be read.
func (f *Family) Left() []int {
	all, _ := proctree.Descendants()
	return proctree.PIDs(all)
}

// Signal sends a signal to the whole family at once, so that no process can react to the death of
// another before it has the signal itself. Stopped processes are continued.
func (f *Family) Signal(sig syscall.Signal) {
	_, _ = proctree.SignalDescendants(sig) // without /proc no process can be found
}

// End kills the whole family and returns the PIDs that are still alive after limit.
func (f *Family) End(limit time.Duration) ([]int, error) { return f.tree.end(limit) }
