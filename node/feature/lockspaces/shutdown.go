package lockspaces

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/dlm/dlmc"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// The lockspaces of a host without a lease are stopped, so its kernel completes no unmount of GFS2. systemd
// would wait for that unmount, and then for a sync, indefinitely (SAFETY §5.27).

const (
	// evictedPatience is how long the shutdown of an evicted host may be stuck. Such a host can never write its
	// cached data.
	evictedPatience = 5 * time.Second
	// leasePatience is how long the shutdown of any other host may be stuck, in the hope that its lease returns.
	leasePatience = 2 * time.Minute
	// finalStepTime limits the sync of the other filesystems, and then the kernel's shutdown of the devices.
	finalStepTime = 30 * time.Second
)

// shutdownTargets maps each goal of a shutdown to its command for reboot(2).
var shutdownTargets = map[string]int{"poweroff.target": unix.LINUX_REBOOT_CMD_POWER_OFF, "halt.target": unix.LINUX_REBOOT_CMD_HALT,
	"reboot.target": unix.LINUX_REBOOT_CMD_RESTART, "kexec.target": unix.LINUX_REBOOT_CMD_RESTART}

// endStuckShutdown continues a shutdown that waits for nothing but a stopped lockspace. It first gives up the
// units that wait, so that those behind them stop in order, and finally stops the machine.
func (lo *lockspaces) endStuckShutdown(ctx context.Context) {
	dirs := gfs2Directories{}
	for progress, begun := lo.Clock.Now(), false; lo.Clock.Sleep(ctx, 2*time.Second) == nil; {
		var target string
		var giveUp []string
		if hasSharedMounts() {
			dirs.update(mountTable())
			if lo.LeaseLeft() <= 0 && !dlmc.ControldRuns() && systemd.Stopping(ctx) {
				target, giveUp = stuckShutdown(systemd.Jobs(ctx), append(blockedUnits("/proc"), dirs.units(showMountUnits(ctx))...))
			}
		} else {
			clear(dirs)
		}
		patience := leasePatience
		if self, known := lo.Record(lo.Self().Node); begun || known && !self.Active() {
			patience = evictedPatience
		}
		switch {
		case target == "":
			progress = lo.Clock.Now()
		case lo.Clock.Now().Sub(progress) < patience:
		case len(giveUp) > 0:
			_, err := run.Output(ctx, append([]string{"systemctl", "cancel"}, giveUp...)...)
			lo.Log.Warn("continuing the shutdown without the units that wait for GFS2", zap.Strings("jobs", giveUp), zap.Error(err))
			progress, begun = lo.Clock.Now(), true
		default:
			lo.Log.Warn("completing the shutdown without unmounting GFS2, because this node has no lease", zap.String("target", target))
			lo.stopMachine(ctx, shutdownTargets[target])
			return
		}
	}
}

// hasSharedMounts reports whether the kernel has a GFS2 filesystem with a lockspace.
func hasSharedMounts() bool {
	mounts, _ := kernelstate.ListGFS2("/") // the keeper of the claims logs this error
	return slices.ContainsFunc(mounts, func(m kernelstate.GFS2) bool { return m.HasLockspace() })
}

// lastUnits stop after the applications, and are followed only by the storage stack and the network. Those must
// outlast a mounted GFS2, which would panic without its disk.
var lastUnits = []string{"clusterd-lvm.service", "blockhouse-disks-logout.service", "clusterd.service"}

// stuckShutdown returns the target of a shutdown whose running jobs all wait for GFS2 or for the cluster, or "".
// giveUp has the IDs of those jobs that applications may be waiting for. jobs is the output of systemctl
// list-jobs, and blocked is the list of the units that wait for GFS2.
func stuckShutdown(jobs string, blocked []string) (target string, giveUp []string) {
	for line := range strings.Lines(jobs) {
		fields := strings.Fields(line) // 42 srv.mount stop running
		if len(fields) != 4 {
			continue
		}
		unit := fields[1]
		if _, is := shutdownTargets[unit]; is {
			target = unit
		}
		switch waits := slices.Contains(blocked, unit); {
		case fields[3] != "running", slices.Contains(lastUnits, unit), waits && strings.HasSuffix(unit, ".mount"):
		case waits, unit == "clusterd-services.service": // the end of the lease has killed the HA services
			giveUp = append(giveUp, fields[0])
		default:
			return "", nil // the unit may be saving its data on another disk
		}
	}
	return target, giveUp
}

// blockedUnits returns the names in the cgroup paths of the threads that wait in GFS2 or in the kernel's lock manager.
func blockedUnits(proc string) (units []string) {
	read := func(thread, name string) string {
		b, _ := os.ReadFile(filepath.Join(thread, name)) // the thread may have exited
		return string(b)
	}
	threads, _ := filepath.Glob(filepath.Join(proc, "[0-9]*/task/*")) // the pattern is valid
	for _, thread := range threads {
		if stack := read(thread, "wchan") + read(thread, "stack"); strings.Contains(stack, "gfs2") || strings.Contains(stack, "dlm_") {
			units = append(units, strings.FieldsFunc(read(thread, "cgroup"), func(r rune) bool { return r == '/' || r == '\n' })...)
		}
	}
	return units
}

// gfs2Directories holds the directories on which GFS2 is or was mounted. An unmount leaves the mount table before
// it waits, and systemd then no longer shows the type of its unit. The value is false if another filesystem was
// mounted there at the same time. An unmount of that directory may be saving the other filesystem's data.
type gfs2Directories map[string]bool

// update adds the mounts of GFS2 in a mount table, and removes the directories that have another filesystem now.
func (d gfs2Directories) update(table string) {
	gfs2, others := map[string]bool{}, map[string]bool{}
	for _, m := range mounttable.Parse(table, nil) {
		if m.FSType == "gfs2" {
			gfs2[m.Mountpoint] = true
		} else if m.FSType != "autofs" {
			others[m.Mountpoint] = true
		}
	}
	maps.DeleteFunc(d, func(dir string, alone bool) bool { return alone && others[dir] })
	for dir := range gfs2 {
		alone, known := d[dir]
		d[dir] = !others[dir] && (alone || !known)
	}
}

// units returns the mount units of GFS2 in the output of showMountUnits. An unmount that waits for the
// writeback of its cached data has no function of GFS2 on its stack.
func (d gfs2Directories) units(shown string) (units []string) {
	for unit := range strings.SplitSeq(shown, "\n\n") {
		properties := map[string]string{}
		for line := range strings.SplitSeq(unit, "\n") {
			key, value, _ := strings.Cut(line, "=")
			properties[key] = value
		}
		alone, known := d[properties["Where"]]
		if alone && slices.Contains([]string{"gfs2", "", "auto", "none"}, properties["Type"]) || !known && properties["Type"] == "gfs2" {
			units = append(units, properties["Id"])
		}
	}
	return units
}

func showMountUnits(ctx context.Context) string {
	shown, _ := run.Output(ctx, "systemctl", "show", "--property=Id,Type,Where", "*.mount") // the units' timeouts then apply
	return shown
}

// mountTable returns the mount table, or "" if it is unreadable.
func mountTable() string {
	table, _ := os.ReadFile("/proc/self/mountinfo") // the callers then act on no mount
	return string(table)
}

// stopMachine syncs every filesystem but GFS2, and calls reboot(2) with a command.
func (lo *lockspaces) stopMachine(ctx context.Context, command int) {
	ctx = context.WithoutCancel(ctx)
	within := func(f func()) { // the goroutine ends with the machine at the latest
		limited, done := context.WithCancel(ctx)
		go func() { f(); done() }()
		_ = lo.Clock.Sleep(limited, finalStepTime)
	}
	within(syncOtherFilesystems)
	within(func() { lo.Log.Error("cannot stop the machine", zap.Error(unix.Reboot(command))) })
	// The kernel may wait for a disk that never responds. This reset skips the devices.
	lo.Log.Error("cannot reset the machine", zap.Error(os.WriteFile("/proc/sysrq-trigger", []byte("b"), 0)))
}

func syncOtherFilesystems() {
	var wg sync.WaitGroup
	for _, m := range mounttable.Parse(mountTable(), nil) {
		if m.FSType == "gfs2" || m.FSType == "autofs" {
			continue
		}
		wg.Go(func() {
			if fd, err := unix.Open(m.Mountpoint, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err == nil {
				_, _ = unix.Syncfs(fd), unix.Close(fd) // nothing else could save the data
			}
		})
	}
	wg.Wait()
}
