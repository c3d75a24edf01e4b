package resource

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// termTime is how long the users of a mount get to exit after each signal.
const termTime = 3 * time.Second

// process is a user of a mount.
type process struct {
	pid  int
	name string
}

// describe returns "bash (pid 12), tail (pid 13)".
func describe(users []process) string {
	var out []string
	for _, p := range users {
		out = append(out, fmt.Sprintf("%s (pid %d)", p.name, p.pid))
	}
	return strings.Join(out, ", ")
}

// vacate terminates the processes that use the mount of a resource, and unmounts what is mounted
// below it. It returns the users that survive. With hurry, they get SIGKILL at once.
func (m *Machine) vacate(ctx context.Context, r placed, hurry bool) (users []process, err error) {
	dir := r.Params["directory"]
	on, err := mountsOn(dir)
	if err != nil || len(on) == 0 {
		return nil, err
	}
	top := on[len(on)-1]
	if top.coversVolumeOf(r) {
		return nil, nil
	}
	m.thaw(ctx, top.dir)
	users = usersOf(top)
	if len(users) > 0 {
		m.log("terminating the processes that use the mount of a service", zap.String("directory", dir),
			zap.String("processes", describe(users)))
	}
	// An interactive shell ignores SIGTERM, but exits on SIGHUP.
	rounds := [][]unix.Signal{{unix.SIGTERM, unix.SIGHUP}, {unix.SIGKILL}}
	if hurry {
		rounds = rounds[1:]
	}
	for _, signals := range rounds {
		for _, p := range users {
			p.signal(top, signals)
		}
		wait, cancel := context.WithTimeout(ctx, termTime)
		for len(users) > 0 && (env.Real{}).Sleep(wait, 100*time.Millisecond) == nil {
			users = usersOf(top)
		}
		cancel()
	}
	return users, m.unmountBelow(top.dir)
}

// unmountBelow unmounts the filesystems that keep the mount on dir busy, the newest first.
func (m *Machine) unmountBelow(dir string) error {
	all, err := mountsOf("self")
	if err != nil {
		return err
	}
	top := slices.IndexFunc(all, func(x mount) bool { return x.dir == dir })
	for _, x := range slices.Backward(all[top+1:]) { // older mounts below dir are hidden by it
		if top < 0 || x.dir == dir || !isUnder(x.dir, dir) {
			continue
		}
		m.log("unmounting a filesystem inside the mount of a service", zap.String("directory", x.dir))
		if err := unix.Unmount(x.dir, unix.UMOUNT_NOFOLLOW); err != nil {
			return fmt.Errorf("unmount %s, which is inside %s: %w", x.dir, dir, err)
		}
	}
	return nil
}

// usersOf returns the processes that use a mount. It reads only /proc, because the filesystem may
// hang.
func usersOf(m mount) (users []process) {
	entries, _ := os.ReadDir("/proc") // without a list, the unmount reports the problem
	own, _ := os.Readlink("/proc/self/ns/mnt")
	sees := map[string]bool{own: true} // by mount namespace: whether it has the same filesystem on that directory
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		namespace, err := os.Readlink(filepath.Join("/proc", e.Name(), "ns/mnt"))
		if err != nil {
			continue // it has exited
		}
		if _, known := sees[namespace]; !known {
			// A process in a chroot does not see all mounts of its namespace, so its list cannot
			// prove that a mount is absent.
			mounts, err := mountsOf(e.Name())
			root, _ := os.Readlink(filepath.Join("/proc", e.Name(), "root"))
			if has := slices.Contains(mounts, m); has || err == nil && len(mounts) > 0 && root == "/" {
				sees[namespace] = has
			}
		}
		if p := (process{pid: pid}); sees[namespace] && p.uses(m) {
			p.name = sysfs("/proc", e.Name(), "comm")
			users = append(users, p)
		}
	}
	return users
}

// uses reports whether the process has a working directory, an open file or a mapping in the mount.
// A file that was opened before the mount covered it has the same path, but is on another device.
func (p process) uses(m mount) bool {
	proc := "/proc/" + strconv.Itoa(p.pid)
	covered := func(device string) bool { return device != m.device && device == deviceOf(filepath.Dir(m.dir)) }
	links, _ := filepath.Glob(proc + "/fd/*") // the pattern is valid
	for _, link := range append(links, proc+"/cwd", proc+"/root", proc+"/exe") {
		if target, err := os.Readlink(link); err == nil && isUnder(target, m.dir) &&
			!covered(cmp.Or(deviceOf(link), m.device)) {
			return true
		}
	}
	for line := range strings.Lines(sysfs(proc, "maps")) {
		// 7f00-7f01 r--p 00000000 fd:01 1234 /srv/db/file
		if i := strings.IndexByte(line, '/'); i >= 0 && isUnder(strings.TrimSpace(line[i:]), m.dir) {
			var major, minor uint
			_, _ = fmt.Sscanf(strings.Fields(line)[3], "%x:%x", &major, &minor) // on failure 0:0 matches no device
			if !covered(fmt.Sprintf("%d:%d", major, minor)) {
				return true
			}
		}
	}
	return false
}

// deviceOf returns the device of a file as MAJOR:MINOR, or "". It uses only cached attributes.
func deviceOf(path string) string {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC, 0, &st) != nil {
		return ""
	}
	return fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor)
}

// signal sends signals to the process if it still uses the mount. It spares init and the cluster's
// own processes, whose death would do more harm than a stuck service.
func (p process) signal(m mount, signals []unix.Signal) {
	if p.pid == 1 || p.pid == os.Getpid() || p.name == "clusterd" {
		return
	}
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err != nil {
		return // it has exited
	}
	defer func() { _ = unix.Close(fd) }()
	if !p.uses(m) { // the PID may have been reused
		return
	}
	for _, s := range signals {
		_ = unix.PidfdSendSignal(fd, s, nil, 0) // the caller checks which processes are left
	}
}
