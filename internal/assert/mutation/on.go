//go:build mutations

package mutation

import (
	"os"
	"strings"
	"sync"
	"syscall"
)

// off parses the environment only once, because the simulator calls Off millions of times.
var off = sync.OnceValue(func() map[Rule]bool {
	m := map[Rule]bool{}
	for r := range strings.SplitSeq(os.Getenv("BLOCKHOUSE_MUTATION"), ",") {
		m[Rule(r)] = true
	}
	return m
})

// Off reports whether BLOCKHOUSE_MUTATION lists the rule.
func Off(r Rule) bool { return off()[r] }

// Crash kills the process with SIGKILL if BLOCKHOUSE_CRASH names the point.
func Crash(p Point) {
	if os.Getenv("BLOCKHOUSE_CRASH") == string(p) {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {} // block until the signal takes effect
	}
}
