package nas

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// commandTime limits a command, and the start of a daemon.
const commandTime = 2 * time.Minute

// daemons are the long-running children of the server. They are not restarted after a crash, because
// the health check of the service notices their exit.
type daemons struct {
	pids   map[string]int
	exited sync.WaitGroup
}

// start starts a daemon unless it has been started, and waits until ready returns true for its PID.
func (d *daemons) start(ctx context.Context, ready func(pid int) bool, name string, args ...string) error {
	if d.pids[name] != 0 {
		return nil
	}
	cmd, err := run.Program{Args: append([]string{name}, args...), Stdout: os.Stderr, Stderr: os.Stderr,
		Group: run.NewGroup}.Start() // smbd signals its whole group when it exits
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, commandTime)
	defer cancel()
	d.exited.Go(func() {
		_ = cmd.Wait() // the process state has the details
		cancel()
	})
	for !ready(cmd.Process.Pid) {
		if !sleep(ctx, 20*time.Millisecond) {
			_ = cmd.Process.Kill() // fails if the daemon has exited
			return fmt.Errorf("%s has exited or has not become ready", name)
		}
	}
	if d.pids == nil {
		d.pids = map[string]int{}
	}
	d.pids[name] = cmd.Process.Pid
	return nil
}

// killAll kills all other processes of the mount namespace, which includes the helpers that smbd
// has detached. The daemons need no orderly stop, because their state must survive a crash anyway.
func (d *daemons) killAll() {
	killMatching(context.Background(), func(int) bool { return true })
	d.exited.Wait()
}

// killMatching kills the other processes of the mount namespace that match, until they have exited
// or ctx is done.
func killMatching(ctx context.Context, match func(pid int) bool) {
	own := namespaceOf(os.Getpid(), "mnt")
	for found := own != ""; found && ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		found = false
		entries, _ := os.ReadDir("/proc") // the supervisor kills what is left
		for _, e := range entries {
			if pid, err := strconv.Atoi(e.Name()); err == nil && pid != os.Getpid() && namespaceOf(pid, "mnt") == own && match(pid) {
				found = syscall.Kill(pid, syscall.SIGKILL) == nil || found
			}
		}
	}
}

// listens returns a readiness check for a daemon that accepts TCP connections.
func listens(port uint16) func(int) bool {
	return func(int) bool {
		sockets, _ := netlink.SocketDiagTCP(syscall.AF_INET) // the caller retries
		return slices.ContainsFunc(sockets, func(s *netlink.Socket) bool {
			return s.State == netlink.TCP_LISTEN && s.ID.SourcePort == port
		})
	}
}

// hasOpen returns a readiness check for a daemon that opens a file whose path has the given suffix.
func hasOpen(suffix string) func(int) bool {
	return func(pid int) bool {
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)) // the pattern is valid
		return slices.ContainsFunc(links, func(link string) bool {
			target, _ := os.Readlink(link) // the file may have been closed
			return strings.HasSuffix(target, suffix)
		})
	}
}

// output runs a command and returns its standard output.
func output(ctx context.Context, name string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTime)
	defer cancel()
	out, err := run.Output(ctx, append([]string{name}, args...)...)
	return []byte(out), err
}

func runTool(ctx context.Context, name string, args ...string) error {
	_, err := output(ctx, name, args...)
	return err
}

// require returns an error that names the missing packages.
func require(n nashost.Needs) error {
	if missing := n.Missing(); len(missing) > 0 {
		return fmt.Errorf("packages are missing on this node: run %s", distro.Local().Install(missing...))
	}
	return nil
}
