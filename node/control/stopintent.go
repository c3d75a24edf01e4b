package control

import (
	"context"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
)

// startMayFollow reports whether a stop may be the first half of a restart. If systemd runs this
// process, that requires a restart job for its unit. Other supervisors do not reveal their intent,
// so a start may always follow, unless the machine is shutting down.
func startMayFollow(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if runBySystemd() {
		cgroups, _ := os.ReadFile("/proc/self/cgroup") // without the file, no job matches
		return hasRestartJob(systemd.Jobs(ctx), unitOf(string(cgroups)))
	}
	return !systemd.Booted() || !systemd.Stopping(ctx) && ctx.Err() == nil
}

// runBySystemd reports whether this process is the main process of a unit. INVOCATION_ID alone does
// not show that, because all descendants of a unit inherit it.
func runBySystemd() bool {
	return os.Getenv("NOTIFY_SOCKET") != "" || os.Getenv("SYSTEMD_EXEC_PID") == strconv.Itoa(os.Getpid()) ||
		os.Getenv("INVOCATION_ID") != "" && os.Getppid() == 1
}

// unitOf returns the innermost service in the content of /proc/PID/cgroup, or "".
func unitOf(cgroups string) string {
	for line := range strings.Lines(cgroups) {
		for _, name := range slices.Backward(strings.Split(strings.TrimSpace(line), "/")) {
			if strings.HasSuffix(name, ".service") {
				return name
			}
		}
	}
	return ""
}

// hasRestartJob reports whether the output of "systemctl list-jobs" has a restart of unit, and no
// shutdown of the machine.
func hasRestartJob(jobs, unit string) (found bool) {
	for line := range strings.Lines(jobs) {
		f := strings.Fields(line) // job ID, unit, type, state
		switch {
		case len(f) < 3:
		case f[1] == "shutdown.target" && f[2] == "start":
			return false
		case f[1] == unit && f[2] == "restart":
			found = true
		}
	}
	return found
}
