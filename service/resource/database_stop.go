package resource

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// progressBytes is how much a server must read and write within the limit of its shutdown to get
// more time. A hung server that only logs its state stays below that.
const progressBytes = 1 << 20

func (x database) stop(ctx context.Context, m *Machine, j job) error {
	err := x.quit(ctx, m, j, loginTime, quitTime, hungQuitTime)
	if err == nil {
		x.renewGeneration(ctx, m, j)
	}
	_, _ = os.Remove(x.runFile(j, innodbDirsFile)), os.Remove(x.runFile(j, setupFile)) // The files may be missing.
	return err
}

// quit shuts the server down. It waits up to the resource's stop timeout. Without one, it waits until
// the server has made no progress for the duration limit.
//
// If the server does not complete a health check within checkLimit, it may be without progress only
// for hungLimit. Unless the resource has a stop timeout, that also applies to a server that has no connection
// for the check, because the clients of a hung server use up its connections. It applies to a server with
// a full filesystem too, whose shutdown waits for the space that only the next start releases.
func (x database) quit(ctx context.Context, m *Machine, j job, checkLimit, limit, hungLimit time.Duration) error {
	limit, total := j.timeout("stop", limit), j.timeout("stop", service.MaxTimeout)
	err := x.commit(ctx, m, j, checkLimit)
	x.disconnect(m, j)
	if errors.Is(err, errHung) || j.Timeouts.Stop == 0 && (errorNumber(err) == tooManyConnections || j.hasFullFilesystem(ctx)) {
		limit = min(limit, hungLimit)
	}
	pid, wait := x.pid(j), j.supervisor.Quit
	for waited := time.Duration(0); ; wait = j.supervisor.Await {
		before, step := transferred(pid), min(limit, total-waited)
		bounded, cancel := context.WithTimeout(ctx, step+supervisorSlack)
		r, err := wait(bounded, j.Name, step)
		cancel()
		if err != nil || !r.TimedOut {
			return err
		}
		if waited += step; waited >= total || transferred(pid)-before < progressBytes {
			return fmt.Errorf("the server did not shut down within %v and will be killed", waited)
		}
	}
}

// pid returns the process ID from the server's pid file, or 0.
func (x database) pid(j job) int { return atoi(strings.TrimSpace(readRunFile(x.runFile(j, ".pid")))) }

// transferred returns a number that grows with the bytes that a process reads and writes, or 0 if
// it is unknown.
func transferred(pid int) (sum int) {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	for line := range strings.Lines(string(b)) {
		if name, value, _ := strings.Cut(line, ":"); strings.HasSuffix(name, "char") || strings.HasSuffix(name, "bytes") {
			sum += atoi(strings.TrimSpace(value))
		}
	}
	return sum
}

// readRunFile returns the beginning of a file next to the server's socket, or "" if it cannot be
// read. The directory belongs to the server's user, who must not make root follow a link or wait on a
// FIFO.
func readRunFile(name string) string {
	f, err := os.OpenFile(name, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return ""
	}
	defer f.Close()
	b, _ := io.ReadAll(io.LimitReader(f, 256))
	return string(b)
}
