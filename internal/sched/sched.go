// Package sched sets the scheduling of a whole process: control above everything
// else, workers where they belong.
//
// It imports nothing of ours; everyone may import it.
package sched

import (
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// RR gives every thread real-time priority 10, round robin. Measured, a loaded
// two-core machine with Raft at normal priority had no leader in 6 % of the
// samples, and in none with it. Threads that the runtime
// makes later inherit it, and so do children: they call Normal.
func RR() error {
	attr := unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR, Priority: 10}
	return eachThread(func(tid int) error { return unix.SchedSetAttr(tid, &attr, 0) })
}

// Nice sets the nice value of every thread, and of the session that this process leads.
func Nice(n int) error {
	if err := eachThread(func(tid int) error { return unix.Setpriority(unix.PRIO_PROCESS, tid, n) }); err != nil {
		return err
	}
	// Where the kernel shares time between sessions first (sched_autogroup_enabled), that of threads counts
	// within their own alone. The session of a shell is not ours to raise, and other kernels have no such file.
	if sid, err := unix.Getsid(0); err == nil && sid == os.Getpid() {
		_ = os.WriteFile(autogroup, []byte(strconv.Itoa(n)), 0)
	}
	return nil
}

const autogroup = "/proc/self/autogroup"

// Normal undoes what a child of a raised process inherited.
func Normal() error {
	attr := unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_NORMAL}
	return eachThread(func(tid int) error { return unix.SchedSetAttr(tid, &attr, 0) })
}

// slack is how late the timers of a worker may be. The kernel's default of 50 µs has the
// runtime's monitor look after system calls ten thousand times a second while there is
// any I/O, and each look takes the processor from somebody who works: measured on two
// processors, a write to two copies on disk takes half as long again.
const slack = time.Millisecond

// Start starts a worker process. It inherits the slack of its timers, which is a thread's
// own and cannot be set for the runtime's threads later without privileges. Where the
// system refuses the slack, the worker is slower.
func Start(c *exec.Cmd) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(slack), 0, 0, 0)
	defer func() { _ = unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0) }() // 0: what it was at first
	return c.Start()
}
