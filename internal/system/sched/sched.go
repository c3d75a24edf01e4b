// Package sched sets the scheduling policy and priority of a whole process. The control process
// runs above everything else, the locks worker below it, and the other workers at normal priority.
package sched

import (
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// RR sets every thread to SCHED_RR with real-time priority 10. In measurements on a loaded two-core
// machine, Raft had no leader in 6% of the samples at normal priority, and in none with this
// policy. Threads that the runtime creates later inherit the policy. So do child processes, which
// must call Normal.
func RR() error {
	attr := unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR, Priority: 10}
	return eachThread(func(tid int) error { return unix.SchedSetAttr(tid, &attr, 0) })
}

// Nice sets the nice value of every thread, and of the session that this process leads.
func Nice(n int) error {
	if err := eachThread(func(tid int) error { return unix.Setpriority(unix.PRIO_PROCESS, tid, n) }); err != nil {
		return err
	}
	// If the kernel divides CPU time between sessions first (sched_autogroup_enabled), a thread's
	// nice value matters only within its session, so set the session's value too. Do this only as
	// the session leader, because a shell's session must not be changed. Kernels without autogroups
	// do not have the file.
	if sid, err := unix.Getsid(0); err == nil && sid == os.Getpid() {
		_ = os.WriteFile(autogroup, []byte(strconv.Itoa(n)), 0)
	}
	return nil
}

const autogroup = "/proc/self/autogroup"

// Normal resets the scheduling policy that a child inherited from a real-time parent.
func Normal() error {
	attr := unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_NORMAL}
	return eachThread(func(tid int) error { return unix.SchedSetAttr(tid, &attr, 0) })
}

// slack is the timer slack of a worker. With the kernel's default of 50 µs, the Go runtime's
// monitor thread checks on system calls ten thousand times a second during any I/O, and each check
// takes a CPU away from useful work. On two CPUs, that made a write to two on-disk replicas take
// 50% longer.
const slack = time.Millisecond

// Start starts a worker process that inherits the larger timer slack. The slack is a per-thread
// setting, and it cannot be set for the runtime's threads later without privileges. If the system
// refuses the setting, the worker only runs slower.
func Start(c *exec.Cmd) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(slack), 0, 0, 0)
	defer func() { _ = unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0) }() // 0 restores the default
	return c.Start()
}
