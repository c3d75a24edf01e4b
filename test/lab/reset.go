package lab

import (
	"errors"
	"fmt"
	"time"
)

// ErrReset is returned for commands that were running when the guest's kernel rebooted.
var ErrReset = errors.New("guest was reset")

// AwaitReset waits until the guest has reset itself, for example through a watchdog or reboot -f,
// and is up again. The new boot has the same links and disks and, without Config.Systemd, an empty
// root. Commands that were running fail with ErrReset.
//
// User-mode Linux 6.1 can abort if an interrupt, such as a network packet, arrives while it resets
// itself. AwaitReset then starts the next kernel, as the firmware of a machine would. That boot
// has its own time limit and a new Config.Lifetime. Call AwaitReset from the test's own goroutine,
// while no other goroutine uses the guest.
func (g *Guest) AwaitReset(limit time.Duration) error {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-g.anew:
		return g.configure()
	case <-g.done:
		if !errors.Is(g.Err(), ErrReset) {
			return fmt.Errorf("%w instead of being reset: %w", ErrGone, g.Err())
		}
		g.powerDown(g.Err())
		g.earlierConsole = g.Console()
		return g.bootAgain()
	case <-timer.C:
		return fmt.Errorf("%s was not reset: %w (%v)", g.cfg.Name, ErrTimeout, limit)
	}
}

// resetAborted returns the error for a kernel that began a reset and exited before the next boot.
func (g *Guest) resetAborted(code int) error {
	return fmt.Errorf("%s: %w: %w, but %s; console: %s",
		g.cfg.Name, ErrGone, ErrReset, describeExit(code), g.proc.LogPath())
}

// reset fails the commands that were running under the previous kernel, and wakes AwaitReset.
func (g *Guest) reset() {
	g.note("the guest was reset and is up again")
	g.mu.Lock()
	for id, c := range g.mu.cmds {
		c.finish(-1, fmt.Errorf("%s: %w", g.cfg.Name, ErrReset))
		delete(g.mu.cmds, id)
	}
	g.mu.Unlock()
	select {
	case g.anew <- struct{}{}:
	default:
	}
}
