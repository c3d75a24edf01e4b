// Package forceunmount takes a filesystem away from all processes of a machine without reading it,
// so that it also works while every access to the filesystem blocks.
//
// Users are recognized by mount IDs, because paths no longer identify a detached mount and because
// stat(2) on GFS2 takes a cluster lock.
package forceunmount

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
)

// Run detaches every mount of the device MAJOR:MINOR in every mount namespace, and kills the
// processes that use those mounts, except those for which spare returns true. It returns their
// descriptions. Run keeps the filesystem alive until hold returns. The kernel then unmounts it, for
// which Run may wait a long time.
func Run(device string, spare func(pid int, name string) bool, hold func()) (killed []string, err error) {
	// An open descriptor keeps the ID of a mount from being reused, and keeps the detach from waiting
	// for the final unmount.
	pins := map[int]int{}
	defer func() {
		for _, fd := range pins {
			_ = unix.Close(fd) // nothing was written through it
		}
	}()
	// A detach propagates to other namespaces, so all mounts are pinned before the first is detached.
	for _, detach := range []bool{false, true} {
		seen := map[string]bool{}
		for _, pid := range processes() {
			if namespace, gone := os.Readlink(proc(pid, "ns/mnt")); gone == nil && !seen[namespace] {
				entered, failed := inNamespace(pid, func(procfs int) error { return visit(procfs, device, pins, detach) })
				seen[namespace], err = entered, errors.Join(err, failed)
			}
		}
	}
	// A user may have forked before it died, so the search repeats until it finds no new user.
	signaled := map[int]bool{os.Getpid(): true}
	for found := true; found; {
		found = false
		for _, pid := range processes() {
			if signaled[pid] {
				continue
			}
			if name, was := killIfUser(pid, device, pins, spare); was {
				signaled[pid], found = true, true
				killed = append(killed, fmt.Sprintf("%s (pid %d)", name, pid))
			}
		}
	}
	if len(pins) > 0 {
		hold()
	}
	return killed, err
}

func proc(pid int, name string) string { return filepath.Join("/proc", strconv.Itoa(pid), name) }

func processes() (pids []int) {
	entries, _ := os.ReadDir("/proc") // the caller notices that the filesystem stays mounted
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// inNamespace calls f on a thread in the mount namespace of a process, and passes it a descriptor of
// the original /proc. It returns false if it could not enter the namespace.
func inNamespace(pid int, f func(procfs int) error) (entered bool, err error) {
	namespace, err := os.Open(proc(pid, "ns/mnt"))
	if err != nil {
		return false, nil //nolint:nilerr // the process has exited
	}
	defer namespace.Close()
	procfs, err := os.Open("/proc")
	if err != nil {
		return false, err
	}
	defer procfs.Close()
	onSpareThread(func() {
		if err = unix.Unshare(unix.CLONE_FS); err == nil {
			err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNS)
		}
		if entered = err == nil; entered {
			err = f(int(procfs.Fd()))
		}
	})
	return entered, err
}

// onSpareThread calls f on a thread that ends afterwards. That cannot be the main thread.
func onSpareThread(f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		if unix.Gettid() != os.Getpid() {
			f()
			return
		}
		onSpareThread(f)
		runtime.UnlockOSThread()
	}()
	<-done
}

// visit pins or detaches the mounts of a device in the calling thread's namespace.
func visit(procfs int, device string, pins map[int]int, detach bool) (err error) {
	table := readAt(procfs, "thread-self/mountinfo")
	for _, m := range mounttable.Parse(table, func(m *mountinfo.Info) (skip, stop bool) {
		return fmt.Sprintf("%d:%d", m.Major, m.Minor) != device, false
	}) {
		fd, failed := unix.Open(m.Mountpoint, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if failed != nil {
			continue // it was detached together with another mount
		}
		top := mounttable.MountID(readAt(procfs, "thread-self/fdinfo/"+strconv.Itoa(fd)))
		if _, pinned := pins[m.ID]; top == m.ID && !pinned {
			pins[m.ID] = fd
		} else {
			_ = unix.Close(fd)
		}
		if top == m.ID && detach { // otherwise another mount covers this one
			if failed := unix.Unmount(m.Mountpoint, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); failed != nil {
				err = errors.Join(err, fmt.Errorf("detach %s: %w", m.Mountpoint, failed))
			}
		}
	}
	return err
}

// readAt returns the contents of a file below a directory, or "" if it has disappeared.
func readAt(dir int, name string) string {
	fd, err := unix.Openat(dir, name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	f := os.NewFile(uintptr(fd), name)
	defer f.Close()
	var text strings.Builder
	_, _ = f.WriteTo(&text) // a process that exits meanwhile uses nothing
	return text.String()
}

// killIfUser kills a process that uses one of the pinned mounts, and returns its name.
func killIfUser(pid int, device string, pins map[int]int, spare func(int, string) bool) (name string, killed bool) {
	p, err := os.FindProcess(pid) // this holds a pidfd, so a reused PID gets no signal
	if err != nil {
		return "", false
	}
	defer p.Release() //nolint:errcheck // it only closes the pidfd
	name = strings.TrimSpace(readAt(unix.AT_FDCWD, proc(pid, "comm")))
	pinned := func(id int) bool {
		_, is := pins[id]
		return is
	}
	return name, mounttable.Uses(proc(pid, ""), device, pinned) && !spare(pid, name) && p.Kill() == nil
}
