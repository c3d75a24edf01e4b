package demo

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// envNode is the environment variable that marks every process of a node. Child processes inherit
// it, whatever their arguments are.
const envNode = "BLOCKHOUSE_DEMO_NODE"

// proc is one running process. pid and start together are unique until the next
// boot; a pid alone is not.
type proc struct {
	pid     int
	start   uint64 // field 22 of /proc/PID/stat
	control bool
	what    string // "clusterd", "worker storage", …
}

// procs returns the processes of the node whose directory is dir. It recognizes them by the marker
// in their environment, by the configuration file in their arguments or by the node's pid files,
// and only if they are currently this user's clusterd. It also includes the processes of the node's
// demo service. The control process comes first, because it would restart killed workers.
func procs(dir string) ([]proc, error) {
	ents, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	hint := pidFiles(filepath.Join(dir, "run"))
	var found []proc
	for _, e := range ents {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		if p, ok := inspect(pid, dir, hint[pid]); ok {
			found = append(found, p)
		}
	}
	slices.SortFunc(found, func(a, b proc) int {
		if a.control != b.control {
			if a.control {
				return -1
			}
			return 1
		}
		return a.pid - b.pid
	})
	return found, nil
}

// inspect reports whether pid is currently a process of the node in dir. hint is the start time
// that one of the node's pid files records for pid, or 0.
func inspect(pid int, dir string, hint uint64) (proc, bool) {
	base := "/proc/" + strconv.Itoa(pid)
	var st unix.Stat_t
	if unix.Stat(base, &st) != nil || int(st.Uid) != os.Geteuid() {
		return proc{}, false
	}
	// Read the start time first. If the pid is reused during the checks below, kill sees a
	// different start time and leaves the new process alone.
	start, err := startTime(pid)
	if err != nil {
		return proc{}, false
	}
	environ, _ := os.ReadFile(base + "/environ")
	if env := strings.Split(string(environ), "\x00"); slices.Contains(env, envService+"=1") &&
		slices.Contains(env, envNode+"="+dir) {
		return proc{pid: pid, start: start, what: "service"}, true
	}
	exe, err := os.Readlink(base + "/exe")
	if err != nil || filepath.Base(strings.TrimSuffix(exe, " (deleted)")) != "clusterd" {
		return proc{}, false
	}
	cmdline, err := os.ReadFile(base + "/cmdline")
	if err != nil {
		return proc{}, false
	}
	args := strings.Split(string(bytes.TrimRight(cmdline, "\x00")), "\x00")
	config := filepath.Join(dir, configFile)
	ours := slices.Contains(strings.Split(string(environ), "\x00"), envNode+"="+dir) ||
		slices.Contains(args, config) || slices.Contains(args, "--config="+config) ||
		slices.Contains(args, "-config="+config) ||
		hint != 0 && hint == start
	if !ours {
		return proc{}, false
	}
	p := proc{pid: pid, start: start, control: true, what: "clusterd"}
	if i := slices.Index(args, "worker"); i > 0 && i+1 < len(args) {
		p.control, p.what = false, "worker "+args[i+1]
	}
	return p, true
}

// pidFiles returns the start time by pid from clusterd's pid files.
func pidFiles(run string) map[int]uint64 {
	m := map[int]uint64{}
	files, _ := filepath.Glob(filepath.Join(run, "*.pid"))
	for _, f := range files {
		var p struct {
			PID   int    `json:"pid"`
			Start uint64 `json:"start"`
		}
		if b, err := os.ReadFile(f); err == nil && json.Unmarshal(b, &p) == nil && p.PID > 0 {
			m[p.PID] = p.Start
		}
	}
	return m
}

// startTime returns the start time of a process in clock ticks since boot. For a zombie it returns
// os.ErrProcessDone.
func startTime(pid int) (uint64, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return 0, err
	}
	stat, err := p.Stat()
	if err != nil {
		return 0, err
	}
	if stat.State == "Z" || stat.State == "X" {
		return 0, os.ErrProcessDone
	}
	return stat.Starttime, nil
}

func (p proc) alive() bool {
	reap(p.pid)
	st, err := startTime(p.pid)
	return err == nil && st == p.start
}

// reap collects the exit status of a child process, so that it does not remain a zombie. It does
// nothing for other processes.
func reap(pid int) (unix.WaitStatus, bool) {
	var ws unix.WaitStatus
	n, err := unix.Wait4(pid, &ws, unix.WNOHANG, nil)
	return ws, err == nil && n == pid
}

// kill sends SIGKILL to p, and never to a process that has reused its pid. It pins the process with
// a pidfd first and compares the start time afterward.
func (p proc) kill() error {
	fd, err := unix.PidfdOpen(p.pid, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err == nil {
		defer func() { _ = unix.Close(fd) }()
	}
	if !p.alive() {
		return nil
	}
	if err != nil { // without pidfd support, rely on the check above
		err = unix.Kill(p.pid, unix.SIGKILL)
	} else {
		err = unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0)
	}
	if err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill %s, pid %d: %w", p.what, p.pid, err)
	}
	return nil
}

// killNode kills every process of the node in dir and waits until they have exited. It repeats the
// scan until it finds none, because the control process may have been starting a worker. It returns
// the processes that it killed.
func killNode(dir string) ([]proc, error) {
	var killed []proc
	deadline := time.Now().Add(20 * time.Second)
	for {
		ps, err := procs(dir)
		if err != nil {
			return killed, err
		}
		if len(ps) == 0 {
			return killed, nil
		}
		for _, p := range ps {
			if err := p.kill(); err != nil {
				return killed, err
			}
			if !slices.Contains(killed, p) {
				killed = append(killed, p)
			}
		}
		for _, p := range ps {
			for p.alive() {
				if time.Now().After(deadline) {
					return killed, fmt.Errorf("%s (pid %d) did not exit after SIGKILL: "+
						"it is blocked in the kernel (see /proc/%d/stack)", p.what, p.pid, p.pid)
				}
				time.Sleep(5 * time.Millisecond)
			}
		}
	}
}
