// Labuml starts user-mode-linux, and starts it again when a guest resets itself:
//
//	labuml linux.uml ARGUMENTS…
//
// A rebooting kernel re-executes itself with its current signal mask. When a watchdog timer resets
// the guest, the timer's own signal is blocked, and about one in six new kernels would never
// receive a tick. Labuml therefore passes its own path as UML's argv[0], so that a reboot executes
// labuml, which unblocks the signals.
//
// On processors with AMX, no guest process would run. UML 6.1 reserves 2696 bytes for a process's
// floating-point state, but the host only accepts the complete state, which is four times as large
// with AMX. If the host has no XSTATE, UML falls back to the older ptrace calls, which cover the
// x87 and SSE registers. Labuml therefore installs a seccomp filter that hides XSTATE. See also
// noAVX in package lab.
package main

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "labuml:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) == 0 {
		return fmt.Errorf("no program is given")
	}
	path, err := exec.LookPath(args[0])
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	// The signal mask and the filter apply to this thread only, until exec makes it the only
	// thread.
	runtime.LockOSThread()
	if err := unix.PthreadSigmask(unix.SIG_SETMASK, &unix.Sigset_t{}, nil); err != nil {
		return fmt.Errorf("unblock signals: %w", err)
	}
	if cpu.X86.HasAMXTile {
		if err := hideXState(); err != nil {
			return err
		}
	}
	return syscall.Exec(path, append([]string{self}, args...), os.Environ())
}

// hideXState makes PTRACE_GETREGSET fail for the extended state.
func hideXState() error {
	// These are offsets in struct seccomp_data: the system call number, and the low halves of
	// arguments 0 (request) and 2 (register set).
	const nr, request, set = 0, 16, 32
	const xstate = 0x202 // NT_X86_XSTATE
	load := func(off uint32) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: off}
	}
	unless := func(k uint32, skip uint8) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: k, Jf: skip}
	}
	filter := []unix.SockFilter{
		load(nr), unless(unix.SYS_PTRACE, 5),
		load(request), unless(unix.PTRACE_GETREGSET, 3),
		load(set), unless(xstate, 1),
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.ENODEV)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	prog := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}
	if err := unix.Prctl(unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&prog)), 0, 0); err != nil {
		return fmt.Errorf("install the filter: %w", err)
	}
	return nil
}
