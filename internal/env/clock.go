// Package env abstracts the machine for code that makes decisions. It currently provides clocks,
// and is meant to provide the simulators' network and disk later. Code that decides about leases
// takes a Clock and never reads the time from package time, so that a simulator can control it
// (SAFETY §7).
package env

import (
	"context"
	"os"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// Boot is a point in time on CLOCK_BOOTTIME, in nanoseconds since the kernel booted. Unlike Go's
// monotonic clock, this clock keeps running while the machine is suspended. It is also the same for
// all processes on one kernel, so a lease expiry can be passed from one process to another.
type Boot int64

// Add returns the time b+d.
func (b Boot) Add(d time.Duration) Boot { return b + Boot(d) }

// Sub returns the duration b-o.
func (b Boot) Sub(o Boot) time.Duration { return time.Duration(b - o) }

// Clock provides the current time and sleeping.
type Clock interface {
	// Now reads CLOCK_BOOTTIME.
	Now() Boot
	// Wall returns the wall-clock time, for human-facing uses such as the history and certificates.
	// Safety decisions must not depend on it.
	Wall() time.Time
	// Sleep returns nil after d, or the error of ctx if ctx is done first.
	Sleep(ctx context.Context, d time.Duration) error
}

// Real is the machine's clock.
type Real struct{}

// Now reads CLOCK_BOOTTIME.
func (Real) Now() Boot {
	var ts unix.Timespec
	// RawSyscall bypasses the Go scheduler. That is safe because the call never blocks, and it
	// matters because a target's gate reads the clock twice per command.
	if _, _, e := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0); e != 0 {
		panic("clock_gettime(CLOCK_BOOTTIME): " + e.Error()) // in every kernel since 2.6.39
	}
	return Boot(ts.Nano())
}

// Wall reads the wall clock, in UTC.
func (Real) Wall() time.Time { return time.Now().Add(skew()).UTC() }

// wallFile names the file with which a test shifts the wall clock of one node, which Linux namespaces cannot do.
var wallFile = mutation.Setting("BLOCKHOUSE_WALL")

// skew returns the Go duration in wallFile, or 0.
func skew() time.Duration {
	if wallFile == "" {
		return 0
	}
	b, _ := os.ReadFile(wallFile)
	d, _ := time.ParseDuration(string(b))
	return d
}

// Throttle yields the CPU after one iteration of a loop that rescans everything on any change. It
// sleeps four times as long as the iteration took, but at most 50 ms, and not at all after a short
// iteration. With hundreds of volumes, many changes arrive during one iteration, and the next
// iteration handles them together.
func Throttle(ctx context.Context, c Clock, began Boot) {
	if took := c.Now().Sub(began); took > 2*time.Millisecond {
		_ = c.Sleep(ctx, min(4*took, 50*time.Millisecond))
	}
}

// Sleep waits for d.
func (Real) Sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Manual is a clock that a test advances manually.
type Manual struct {
	mu struct {
		sync.Mutex
		now  Boot
		wake chan struct{} // closed and replaced by every Step
	}
}

// NewManual returns a clock that is set to now.
func NewManual(now Boot) *Manual {
	m := &Manual{}
	m.mu.now = now
	m.mu.wake = make(chan struct{})
	return m
}

// Now returns the time that the test has set.
func (m *Manual) Now() Boot { m.mu.Lock(); defer m.mu.Unlock(); return m.mu.now }

// Wall returns Now as an offset from the Unix epoch.
func (m *Manual) Wall() time.Time { return time.Unix(0, int64(m.Now())).UTC() }

// Step advances the clock by d and wakes sleeping goroutines.
func (m *Manual) Step(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.now = m.mu.now.Add(d)
	close(m.mu.wake)
	m.mu.wake = make(chan struct{})
}

// Sleep waits until Step has moved the clock by d.
func (m *Manual) Sleep(ctx context.Context, d time.Duration) error {
	m.mu.Lock()
	end := m.mu.now.Add(d)
	for {
		if m.mu.now >= end {
			m.mu.Unlock()
			return nil
		}
		wake := m.mu.wake
		m.mu.Unlock()
		select {
		case <-wake:
		case <-ctx.Done():
			return ctx.Err()
		}
		m.mu.Lock()
	}
}

// BootID returns the kernel's random ID of the current boot. It distinguishes a rebooted machine
// from a restarted daemon (SAFETY §3).
func BootID() (string, error) {
	// Tests set the ID to simulate several machines on one kernel, or a reboot.
	if id := mutation.Setting("BLOCKHOUSE_BOOT_ID"); id != "" {
		return id, nil
	}
	return bootID("/proc/sys/kernel/random/boot_id")
}
