// Package proctree finds trees of processes in /proc and sends a signal to a whole tree at once.
// It needs neither privileges nor a cgroup, and the processes need not share a process group.
package proctree

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Process is a process that was alive when it was read from /proc.
type Process struct {
	PID    int
	Parent int

	start   string // start is the start time, which distinguishes processes that had the same PID.
	stopped bool
	threads int
}

// Read returns the process with the given PID, or false if it has exited.
func Read(pid int) (Process, bool) {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return Process{}, false
	}
	// The line has the form "12 (name) S 1 …", and the name may contain spaces and parentheses.
	f := strings.Fields(string(b[bytes.LastIndexByte(b, ')')+1:]))
	const state, parent, threads, start = 0, 1, 17, 19
	if len(f) <= start {
		return Process{}, false
	}
	p := Process{PID: pid, start: f[start], stopped: f[state] == "T" || f[state] == "t"}
	p.threads, _ = strconv.Atoi(f[threads])
	// A process whose first thread has exited appears as a zombie while its other threads still run.
	if f[state] == "X" || f[state] == "Z" && p.threads <= 1 {
		return Process{}, false
	}
	p.Parent, err = strconv.Atoi(f[parent])
	return p, err == nil
}

// Find returns the processes for which root is true, and all their descendants. Each parent comes
// before its children. The calling process is never included.
func Find(root func(Process) bool) ([]Process, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	var all []Process
	children, alive := map[int][]Process{}, map[int]bool{}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		if p, ok := Read(pid); ok {
			all, alive[pid] = append(all, p), true
			children[p.Parent] = append(children[p.Parent], p)
		}
	}

	var found []Process
	var walk func(p Process, selected bool)
	walk = func(p Process, selected bool) {
		if selected = selected || root(p); selected {
			found = append(found, p)
		}
		for _, child := range children[p.PID] {
			walk(child, selected)
		}
	}
	for _, p := range all {
		if !alive[p.Parent] {
			walk(p, false)
		}
	}
	return found, nil
}

// PIDs returns the sorted PIDs of processes.
func PIDs(processes []Process) (pids []int) {
	for _, p := range processes {
		pids = append(pids, p.PID)
	}
	slices.Sort(pids)
	return pids
}

// Signal sends sig to the processes that Find selects, and returns them. Processes that were
// stopped before are continued.
//
// If the processes were signaled one by one, a shell could see its child die and run its next
// command, and the reader of a pipe could take the death of the writer for the end of its input.
// Signal therefore stops all processes first. None of them runs again until all have the signal
// pending.
func Signal(root func(Process) bool, sig syscall.Signal) ([]Process, error) {
	return signal(func(known func(Process) bool) ([]Process, error) {
		return Find(func(p Process) bool { return known(p) || root(p) })
	}, sig)
}

// scanner lists the processes to signal. The function known reports whether an earlier scan has
// listed a process.
type scanner func(known func(Process) bool) ([]Process, error)

func signal(list scanner, sig syscall.Signal) ([]Process, error) {
	frozen, err := freeze(list, sig != unix.SIGKILL)
	for _, p := range frozen {
		p.send(sig)
	}
	if sig != unix.SIGKILL {
		// Children continue first, so that a shell with job control never sees a stopped child.
		for _, p := range slices.Backward(frozen) {
			p.send(unix.SIGCONT)
		}
	}
	return frozen, err
}

const (
	// maxScans limits the search for new processes, because a process that the caller may not
	// stop can start new ones indefinitely.
	maxScans = 50
	// threadWait is how long freeze waits for a process with several threads to stop.
	threadWait = 100 * time.Millisecond
)

// freeze sends SIGSTOP to the selected processes until a scan finds no new one. A process with one
// thread cannot fork once the signal is pending. A process with more threads can fork until it has
// stopped, so freeze waits for that if awaitThreads is set.
func freeze(list scanner, awaitThreads bool) (frozen []Process, err error) {
	starts := map[int]string{}
	known := func(p Process) bool { return starts[p.PID] == p.start }
	deadline := time.Now().Add(threadWait)
	for scan := range maxScans {
		found, err := list(known)
		if err != nil {
			return frozen, err
		}
		settled := scan > 0 // one scan can miss a process whose parent exits during it
		for _, p := range found {
			switch {
			case !known(p):
				p.send(unix.SIGSTOP)
				frozen, starts[p.PID], settled = append(frozen, p), p.start, false
			case awaitThreads && p.threads > 1 && !p.stopped && time.Now().Before(deadline):
				settled = false
			}
		}
		if settled {
			break
		}
	}
	return frozen, nil
}

// send signals p, unless its PID belongs to another process by now.
func (p Process) send(sig syscall.Signal) {
	fd, err := unix.PidfdOpen(p.PID, 0)
	if err != nil {
		return // the process has exited
	}
	defer func() { _ = unix.Close(fd) }()
	if now, ok := Read(p.PID); ok && now.start == p.start {
		_ = unix.PidfdSendSignal(fd, sig, nil, 0) // it may have exited, or belong to another user
	}
}
