package cluster

import (
	"syscall"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// Process is a node's control process. It is a testproc.Proc, unless Launcher has replaced that.
type Process interface {
	// Signal sends a signal to the control process alone.
	Signal(syscall.Signal) error
	// Kill kills the control process and waits for it to exit.
	Kill() error
	// Done returns a channel that is closed when the control process has exited.
	Done() <-chan struct{}
	// Tail returns the last n bytes of the log.
	Tail(n int) string
}

// Launcher replaces the function that starts a control process. The function receives the
// description of the real process.
func Launcher(start func(*Node, testproc.Spec) Process) Option {
	return func(c *Cluster) { c.start = start }
}

// Proc returns the running control process, or nil if there is none. It fails the test if the
// control process is not a process of its own.
func (n *Node) Proc() *testproc.Proc {
	n.c.t.Helper()
	p, ok := n.proc.(*testproc.Proc)
	if !ok && n.proc != nil {
		n.c.t.Fatalf("node %s runs inside the test; create the cluster with cluster.New", n.Name)
	}
	return p
}
