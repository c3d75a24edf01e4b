package hostdisk

import (
	"cmp"
	"context"
	"os"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/kernel/kernelmodule"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountdir"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/gfs2extend"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
)

// Presence describes a disk as this host's kernel has it.
type Presence struct {
	Size int64 // bytes; 0 if the host has no device for the disk
	// Mount is the mount point that Attach has recorded, or "" if that directory does not show the
	// disk's filesystem now. Mounts on other directories do not count.
	Mount string
}

// Inspect returns the state of the disk of a volume with the given WWID. It reads only the kernel's
// tables and the disk's runtime record, so it does not block on a disk that hangs.
func Inspect(volume, wwid string) (p Presence) {
	dm := mapOf(wwid)
	if dm == "" {
		return p
	}
	p.Size = sizeOf(dm)
	var was runtimeRecord
	if readRecord(runDir, volume, &was) == nil && showsFilesystem(allMounts(), was.Mount, deviceNumber(dm)) {
		p.Mount = was.Mount
	}
	return p
}

// showsFilesystem reports whether the topmost mount on dir is the root of the filesystem on the
// device with the number dev.
func showsFilesystem(mounts []*mountinfo.Info, dir, dev string) bool {
	for _, m := range slices.Backward(mounts) {
		if m.Mountpoint == dir {
			return mountedNumber(m) == dev && m.Root == "/"
		}
	}
	return false
}

// HasGFS2 reports whether the kernel has the GFS2 filesystem with the given lock table mounted in any
// mount namespace, or is mounting it.
func HasGFS2(table string) bool { return exists("/sys/fs/gfs2/" + table) }

// RecoveringGFS2 reports whether the GFS2 filesystem with the given lock table waits for the recovery
// of another host.
func RecoveringGFS2(table string) bool {
	return readTrimmed("/sys/fs/gfs2", table, "lock_module/block") == "1"
}

// DevicePath returns the persistent path of the disk with the given WWID.
func DevicePath(wwid string) string { return byID(wwid) }

// CheckGFS2 returns everything that keeps this host from mounting the GFS2 disk with the given WWID
// on dir. It changes nothing. wwid may be empty if the volume does not exist yet.
func CheckGFS2(ctx context.Context, wwid, dir string) (faults []Fault) {
	if os.Geteuid() != 0 {
		faults = append(faults, Fault{"clusterd does not run as root", "run clusterd as root"})
	}
	if missing := Lacks(""); len(missing) > 0 {
		faults = append(faults, Fault{"missing packages: " + strings.Join(missing, ", "),
			distro.Local().Install(missing...)})
	}
	if f := multipathSetupFault(distro.Local(), multipathMainFile); f != nil {
		faults = append(faults, *f)
	}
	if _, err := clusteradm(); err != nil {
		faults = append(faults, Fault{"the binary \"clusteradm\" is missing", "install it in the directory of clusterd"})
	}
	if modules := kernelmodule.Missing(ctx, "gfs2", "dlm", "iscsi_tcp", "dm_multipath"); len(modules) > 0 {
		faults = append(faults, Fault{"missing kernel modules: " + strings.Join(modules, ", "),
			"boot a kernel that has these modules, such as the distribution's standard kernel"})
	}
	if err := checkMountPoint(wwid, dir); err != nil {
		next := "make " + dir + " an empty directory that nothing else mounts"
		if wwid == "" { // the mount point can still be changed, and dir may be a directory such as /etc
			next = "choose a --mount directory that is empty or missing, and that nothing else mounts"
		}
		faults = append(faults, Fault{err.Error(), next})
	}
	return faults
}

// checkMountPoint returns an error if a mount on dir would hide files or another filesystem.
func checkMountPoint(wwid, dir string) error {
	if dm := mapOf(wwid); dm != "" {
		return mountdir.Check(dir, deviceNumber(dm))
	}
	return mountdir.Check(dir, "")
}

// ExtendGFS2 grows the mounted GFS2 filesystem of a disk to size bytes, and then adds journals of
// journalMB megabytes until it has the given number. It leaves out what has been done already.
// Every host that has the filesystem mounted must see a device of at least that size. If journalMB
// is 0, the new journals get the size of the first one.
func ExtendGFS2(volume, wwid string, size int64, journals, journalMB int) error {
	point := Inspect(volume, wwid).Mount
	if point == "" {
		return api.Errorf(api.CodeConflict, "", "extend the filesystem on %s: it is not mounted", byID(wwid))
	}
	return gfs2extend.Mounted(byID(wwid), point, size, journals, journalMB)
}

// Release is like Detach, but does nothing if this host's disk of that name has another WWID. It
// succeeds if the host does not have the disk.
func (h *Host) Release(ctx context.Context, c Cluster, volume, wwid string) error {
	return h.release(ctx, c, volume, wwid, permanently)
}

// Suspend is like Release, but keeps the mount point and everything that attaches the disk at boot.
func (h *Host) Suspend(ctx context.Context, c Cluster, volume, wwid string) error {
	return h.release(ctx, c, volume, wwid, temporarily)
}

func (h *Host) release(ctx context.Context, c Cluster, volume, wwid string, scope detachScope) error {
	return withDisk(ctx, volume, func(ctx context.Context, w *Wish, was *runtimeRecord) error {
		if has := cmp.Or(was.mapWWID(), w.WWID); has != "" && has != wwid {
			return nil
		}
		if err := h.detachFor(ctx, c, volume, false, scope); err != nil && api.AsError(err).Code != api.CodeNotFound {
			return err
		}
		return nil
	})
}
