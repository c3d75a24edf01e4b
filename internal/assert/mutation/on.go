//go:build mutations

package mutation

import (
	"os"
	"slices"
	"strings"
	"syscall"
)

// off is read only once, because the simulator calls Off millions of times.
var off = strings.Split(Setting("BLOCKHOUSE_MUTATION"), ",")

// Off reports whether BLOCKHOUSE_MUTATION lists the rule.
func Off(r Rule) bool { return slices.Contains(off, string(r)) }

// Setting returns an environment variable with which tests change a process.
func Setting(name string) string { return os.Getenv(name) }

// Crash kills the process with SIGKILL if BLOCKHOUSE_CRASH names the point.
func Crash(p Point) {
	if Setting("BLOCKHOUSE_CRASH") == string(p) {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {} // block until the signal takes effect
	}
}
