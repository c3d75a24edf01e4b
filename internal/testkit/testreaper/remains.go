package testreaper

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// patience limits how long the reaper waits for killed processes.
const patience = 30 * time.Second

// remains is what an owner has left on the machine.
type remains struct {
	mark     string   // the limit of the owner's processes
	variable string   // the entry in their environment
	paths    []string // the claimed paths and the root

	processes  map[int]int         // the descriptors of the processes by PID
	namespaces map[string]*os.File // the mount namespaces of the processes, by the text of their link
	loops      map[string]*os.File // the loop devices by name; an open device cannot get another file
}

func (r *remains) remove() error {
	r.processes, r.namespaces, r.loops = map[int]int{}, map[string]*os.File{}, map[string]*os.File{}
	var errs []error
	// One scan can miss a process whose parent forks and exits during the scan.
	for start, emptyScans := time.Now(), 0; emptyScans < 2; {
		live := r.kill()
		if len(live) == 0 {
			emptyScans++
			continue
		}
		if time.Since(start) > patience {
			errs = append(errs, fmt.Errorf("processes %v still run after SIGKILL; look at /proc/PID/stack", live))
			break
		}
		// A process that waits for a frozen filesystem or for a FUSE server cannot exit.
		r.thawLoops()
		r.abortFUSE()
		emptyScans = 0
		time.Sleep(time.Millisecond + time.Since(start)/4)
	}
	r.thawLoops()
	for _, namespace := range r.namespaces {
		_ = namespace.Close()
	}
	for name, device := range r.loops {
		// The kernel detaches a device that is still mounted when its last mount disappears.
		if err := unix.IoctlSetInt(int(device.Fd()), unix.LOOP_CLR_FD, 0); err != nil && !errors.Is(err, unix.ENXIO) {
			errs = append(errs, fmt.Errorf("detach %s: %w", name, err))
		}
		_ = device.Close()
	}
	for _, path := range r.paths {
		errs = append(errs, removeTree(path))
	}
	return errors.Join(errs...)
}

// contains reports whether a path is one of r.paths or below one.
func (r *remains) contains(path string) bool {
	return slices.ContainsFunc(r.paths, func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") })
}

// read returns the contents of a file in /proc or /sys, or "" if its object has disappeared or
// belongs to another user.
func read(elements ...string) string {
	text, _ := os.ReadFile(filepath.Join(elements...))
	return string(text)
}

// The fields of proc_pid_stat(5), counted from the state.
const (
	parentField  = 1
	flagsField   = 6
	pendingField = 28
)

// statField returns a number from /proc/PID/stat, or 0 if the process has disappeared.
func statField(pid string, field int) int {
	stat := read("/proc", pid, "stat")
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) <= field {
		return 0
	}
	n, _ := strconv.Atoi(fields[field])
	return n
}

// exiting reports whether a process has been killed or has begun to exit. Such a process keeps its
// descriptors forever if one of its threads waits for a FUSE filesystem that the process serves.
func exiting(pid string) bool {
	const flagExiting = 4 // PF_EXITING
	return statField(pid, flagsField)&flagExiting != 0 || statField(pid, pendingField)&(1<<(unix.SIGKILL-1)) != 0
}

// runs reports whether the process of a descriptor has not exited.
func runs(pidfd int) bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, 0)
	return n <= 0
}

// kill sends SIGKILL to the owner's processes that have not exited, and returns their IDs.
func (r *remains) kill() []int {
	for r.stopProcesses() { // a child loses its parent when that is killed, so all are found first
	}
	for pid, fd := range r.processes {
		if !runs(fd) {
			_ = unix.Close(fd)
			delete(r.processes, pid)
			continue
		}
		_ = unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0) // the next call shows the result
	}
	return slices.Sorted(maps.Keys(r.processes))
}

// stopProcesses adds the marked processes and the children of r.processes to r.processes, and stops
// them. It reports whether it has found any.
func (r *remains) stopProcesses() (found bool) {
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if _, known := r.processes[pid]; known || err != nil {
			continue
		}
		// The descriptor is opened before the process is examined, so a reused PID gets no signal.
		fd, err := unix.PidfdOpen(pid, 0)
		if err != nil {
			continue
		}
		dir := "/proc/" + entry.Name()
		parent, isChild := r.processes[statField(entry.Name(), parentField)]
		if ours := isChild && runs(parent) || r.marked(dir); !ours || !runs(fd) {
			_ = unix.Close(fd)
			continue
		}
		r.holdNamespace(dir + "/ns/mnt")
		_ = unix.PidfdSendSignal(fd, unix.SIGSTOP, nil, 0) // the process may just have exited
		r.processes[pid], found = fd, true
	}
	return found
}

func (r *remains) marked(proc string) bool {
	_, limit, _ := strings.Cut(read(proc, "limits"), "Max file locks")
	return strings.HasPrefix(strings.TrimSpace(limit), r.mark+" ") ||
		slices.Contains(strings.Split(read(proc, "environ"), "\x00"), r.variable)
}

// holdNamespace keeps a mount namespace until all processes have exited. Otherwise its last process
// would unmount its filesystems, and would wait forever if it is the FUSE server of their image.
func (r *remains) holdNamespace(link string) {
	if name, err := os.Readlink(link); err == nil && r.namespaces[name] == nil {
		if namespace, err := os.Open(link); err == nil {
			r.namespaces[name] = namespace
		}
	}
}

// thawLoops adds the owner's loop devices to r.loops, and thaws their filesystems.
func (r *remains) thawLoops() {
	ours := func(name string) bool {
		return r.contains(strings.TrimSuffix(read("/sys/block", name, "loop/backing_file"), "\n"))
	}
	entries, _ := os.ReadDir("/sys/block")
	for _, entry := range entries {
		name := entry.Name()
		if r.loops[name] != nil || !ours(name) {
			continue
		}
		switch device, err := os.Open("/dev/" + name); {
		case err != nil: // the device is being detached
		case ours(name):
			r.loops[name] = device
		default:
			_ = device.Close()
		}
	}
	for name := range r.loops {
		mounted, _ := filepath.Glob("/sys/fs/*/" + name) // the pattern is valid
		for _, dir := range mounted {
			thaw("/dev/"+name, filepath.Base(filepath.Dir(dir)))
		}
	}
}

// thaw thaws the filesystem on a device if it is frozen. It uses a mount of its own, because a frozen
// filesystem keeps its device even after its last mount has disappeared.
func thaw(device, fstype string) {
	const fithaw = 0xc0045878 // FITHAW of linux/fs.h
	config, err := unix.Fsopen(fstype, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return
	}
	defer unix.Close(config)
	if unix.FsconfigSetString(config, "source", device) != nil || unix.FsconfigCreate(config) != nil {
		return
	}
	mount, err := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(mount)
	if dir, err := os.Open(fdPath(mount)); err == nil {
		_ = unix.IoctlSetInt(int(dir.Fd()), fithaw, 0) // fails if the filesystem is not frozen
		_ = dir.Close()
	}
}

// abortFUSE fails all requests to the FUSE filesystems that are mounted only in the owner's paths.
func (r *remains) abortFUSE() {
	mounts, _ := mountinfo.GetMounts(func(m *mountinfo.Info) (skip, stop bool) {
		return m.FSType != "fuse" && !strings.HasPrefix(m.FSType, "fuse."), false
	})
	for _, m := range mounts {
		foreign := func(other *mountinfo.Info) bool { return other.Minor == m.Minor && !r.contains(other.Mountpoint) }
		if slices.ContainsFunc(mounts, foreign) {
			continue
		}
		// The first way needs a mounted fusectl, and the second needs root.
		if os.WriteFile(fmt.Sprintf("/sys/fs/fuse/connections/%d/abort", m.Minor), []byte("1"), 0o200) != nil {
			_ = unix.Unmount(m.Mountpoint, unix.MNT_FORCE|unix.UMOUNT_NOFOLLOW) // aborts even if the mount is busy
		}
	}
}
