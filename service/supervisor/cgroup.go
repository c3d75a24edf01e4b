package supervisor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
)

// cgroupName is the file in a supervisor's directory that contains the path of the service's
// cgroup.
const cgroupName = "cgroup"

// cgroup is the cgroup (version 2) of a service, below the cgroup of clusterd's systemd unit. It
// allows the service's processes to be killed even if their supervisor was killed.
type cgroup struct{ dir string }

// newCgroup creates the cgroup of a service and records its path in the supervisor's directory
// before any process runs in it. It returns nil if no cgroup is delegated to this process. The
// supervisor then relies on the process tree alone.
func newCgroup(root *os.Root, service string) (*cgroup, error) {
	parent := delegated("/proc/self")
	if parent == "" {
		return nil, nil
	}
	dir := filepath.Join(parent, fmt.Sprintf("service-%s-%d", service, os.Getpid()))
	err := os.Mkdir(dir, 0o755)
	if err == nil {
		err = root.WriteFile(cgroupName, []byte(dir), 0o600)
	}
	if err != nil {
		return nil, fmt.Errorf("create the cgroup of a service: %w", err)
	}
	return &cgroup{dir}, nil
}

// open returns the descriptor with which a process starts in the cgroup. It creates the cgroup again if
// necessary, because systemd removes the empty cgroups of a unit when it restarts the unit.
func (c *cgroup) open() (*os.File, error) {
	if err := os.Mkdir(c.dir, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, fmt.Errorf("create the cgroup of a service: %w", err)
	}
	f, err := os.OpenFile(c.dir, unix.O_DIRECTORY|unix.O_PATH, 0)
	if err != nil {
		return nil, fmt.Errorf("open the cgroup of a service: %w", err)
	}
	return f, nil
}

// Cgroups reports whether each service that runs under this process's systemd unit gets its own
// cgroup.
var Cgroups = sync.OnceValue(func() bool { return delegated("/proc/self") != "" })

// delegated returns the cgroup directory of a process if systemd delegates that subtree to the unit
// (Delegate=). Otherwise it returns "".
func delegated(proc string) string {
	own, err := os.ReadFile(filepath.Join(proc, "cgroup"))
	if err != nil {
		return ""
	}
	mounts, err := os.ReadFile(filepath.Join(proc, "mountinfo"))
	if err != nil {
		return ""
	}
	for l := range strings.Lines(string(own)) {
		path, ok := strings.CutPrefix(strings.TrimSpace(l), "0::")
		if !ok {
			continue
		}
		for _, m := range mounttable.Parse(string(mounts), mountinfo.FSTypeFilter("cgroup2")) {
			if m.Root != "/" {
				continue
			}
			dir := filepath.Join(m.Mountpoint, path)
			for _, name := range []string{"trusted.delegate", "user.delegate"} {
				value := make([]byte, 8)
				if n, err := unix.Getxattr(dir, name, value); err == nil && string(value[:n]) == "1" {
					return dir
				}
			}
		}
	}
	return ""
}

// killCgroup kills all processes in a cgroup and its descendants. It reports whether the cgroup was
// already empty.
func killCgroup(dir string) (empty bool, err error) {
	events, err := os.ReadFile(filepath.Join(dir, "cgroup.events"))
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, fmt.Errorf("read the state of the cgroup of a service: %w", err)
	}
	if strings.Contains(string(events), "populated 0") {
		return true, nil
	}
	// The kernel kills the processes one by one. Frozen, none can react to the death of another.
	_ = os.WriteFile(filepath.Join(dir, "cgroup.freeze"), []byte("1"), 0)                   // the kill works without it
	if err := os.WriteFile(filepath.Join(dir, "cgroup.kill"), []byte("1"), 0); err != nil { // since Linux 5.14
		return false, fmt.Errorf("kill the processes in the cgroup of a service: %w", err)
	}
	return false, nil
}

// endCgroup repeats killCgroup until the cgroup is empty, and then removes the cgroup. It returns
// the PIDs of the processes that are still alive after limit.
func endCgroup(ctx context.Context, dir string, limit time.Duration) (left []int, err error) {
	for until := time.Now().Add(limit); ; {
		empty, err := killCgroup(dir)
		if err != nil {
			return nil, err
		}
		if empty {
			return nil, removeCgroup(dir)
		}
		if time.Now().After(until) || ctx.Err() != nil {
			return pidsOf(dir), ctx.Err()
		}
		time.Sleep(2 * time.Millisecond)
	}
}

// pidsOf returns the PIDs in a populated cgroup and its descendants. If it cannot list any process,
// it returns the single PID 0.
func pidsOf(dir string) (out []int) {
	_ = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.Name() != "cgroup.procs" {
			return nil
		}
		b, _ := os.ReadFile(path)
		for _, f := range strings.Fields(string(b)) {
			if pid, err := strconv.Atoi(f); err == nil {
				out = append(out, pid)
			}
		}
		return nil
	})
	if len(out) == 0 {
		out = []int{0}
	}
	return out
}

// removeCgroup removes an empty cgroup, including the child cgroups that the service created.
func removeCgroup(dir string) error {
	var dirs []string
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			dirs = append(dirs, path)
		}
		return nil
	})
	for _, d := range slices.Backward(dirs) {
		if e := unix.Rmdir(d); e != nil && !errors.Is(e, unix.ENOENT) {
			err = errors.Join(err, fmt.Errorf("remove %s: %w", d, e))
		}
	}
	return err
}
