package testproc

import (
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Cost returns the CPU time that f uses in the calling goroutine. It takes the minimum of several
// runs, so that a busy machine and other tests do not affect the result.
func Cost(t testing.TB, f func()) time.Duration {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	now := func() time.Duration {
		var ts unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ts); err != nil {
			t.Fatalf("read the processor time of a thread: %v", err)
		}
		return time.Duration(ts.Nano())
	}

	least := time.Duration(1<<63 - 1)
	for range 5 {
		began := now()
		f()
		least = min(least, now()-began)
	}
	return least
}

// CPU returns the total CPU time that the given running processes have used, across all threads.
func CPU(t testing.TB, pids ...int) (sum time.Duration) {
	t.Helper()
	for _, pid := range pids {
		var ts unix.Timespec
		// Compute the clock ID of another process in the same way as clock_getcpuclockid(3).
		const sched = 2
		if err := unix.ClockGettime(int32(^pid)<<3|sched, &ts); err != nil {
			t.Fatalf("read the processor time of process %d: %v", pid, err)
		}
		sum += time.Duration(ts.Nano())
	}
	return sum
}
