package lab

import (
	"syscall"

	"github.com/blockhouse-san/blockhouse/test/lab/internal/agent"
)

// watchTimer restarts the guest's timer whenever it has stopped, until stop is called.
//
// User-mode Linux 6.1 arms a one-shot timer of the host from the handler of the previous SIGALRM. If
// it loses one such signal, no timer in the guest ever expires again, although the guest still
// reacts to the network. An additional SIGALRM repairs that, and does not harm a running kernel.
func (g *Guest) watchTimer() (stop func()) {
	return every(2*agent.TickInterval, func() {
		if g.ticked.Swap(false) || g.Err() != nil || g.proc.Frozen() {
			return
		}
		// The signal would kill a kernel that is starting, and such a kernel does not respond.
		if _, phase := g.console.scan(g.proc.LogPath()); phase != kernelRunning {
			return
		}
		if _, err := mconsole(g.umlDir(), "version", agent.TickInterval); err == nil {
			_ = g.proc.Signal(syscall.SIGALRM) // it fails if the kernel has exited
		}
	})
}
