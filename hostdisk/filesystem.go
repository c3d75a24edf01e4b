package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountdir"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Exit codes of blkid -p.
const (
	blkidNothing = 2
	blkidUnsure  = 8
)

// partitionTable is the type of a partitioned disk's contents.
const partitionTable = "a partition table"

// filesystemOf returns the type of a disk's contents, such as ext4, gfs2, LVM2_member or "a
// partition table". It returns "" if it recognizes nothing, which does not mean that the disk is
// empty.
func filesystemOf(ctx context.Context, dev string) (string, error) {
	out, err := runTool(ctx, "blkid", "-p", "-o", "export", dev)
	switch exitCode(err) {
	case blkidNothing:
		return "", nil
	case blkidUnsure:
		return "several filesystems", nil
	}
	if err != nil {
		return "", fmt.Errorf("probe the contents of %s: %w", dev, err)
	}
	if t := openiscsi.Value([]byte(out), "TYPE"); t == "xfs" && incompleteXFS(dev) {
		return "", nil
	} else if t != "" {
		return t, nil
	}
	if openiscsi.Value([]byte(out), "PTTYPE") != "" {
		return partitionTable, nil
	}
	return "a signature that blkid recognizes", nil
}

// incompleteXFS reports whether dev has an XFS superblock with sb_inprogress set (see
// xfs_format.h), which means that mkfs.xfs was interrupted.
func incompleteXFS(dev string) bool {
	f, err := os.Open(dev)
	if err != nil {
		return false
	}
	defer f.Close()
	b := make([]byte, 512)
	_, err = f.ReadAt(b, 0)
	return err == nil && string(b[:4]) == "XFSB" && b[126] == 1
}

// lockProto returns the lock protocol that a GFS2 filesystem uses when it is mounted with options.
// The lockproto= option takes precedence over the superblock.
func lockProto(dev, options string) (string, error) {
	for _, o := range slices.Backward(mountopt.Split(options)) {
		if proto, _ := strings.CutPrefix(o, "lockproto="); proto != o && proto != "" {
			return proto, nil
		}
	}
	f, err := os.Open(dev)
	if err != nil {
		return "", fmt.Errorf("read the GFS2 superblock of %s: %w", dev, err)
	}
	defer f.Close()
	var sb ondisk.Superblock
	b := make([]byte, 512)
	if _, err = f.ReadAt(b, ondisk.SBOffset); err == nil {
		err = sb.Decode(b)
	}
	if err != nil {
		return "", fmt.Errorf("read the GFS2 superblock of %s: %w", dev, err)
	}
	return ondisk.CString(sb.LockProto[:]), nil
}

// allMounts returns the mounts of this host.
func allMounts() []*mountinfo.Info { return mounttable.Parse(readTrimmed("/proc/self/mountinfo"), nil) }

// mountedNumber returns the device number of a mount as "major:minor".
func mountedNumber(m *mountinfo.Info) string { return fmt.Sprintf("%d:%d", m.Major, m.Minor) }

// mountpoint describes one mount of a disk: its directory, filesystem type and options.
type mountpoint struct {
	dir, kind string
	options   []string // mount options and superblock options
}

// mountsOf returns all mounts of the device with the given device number.
func mountsOf(dev string) (out []mountpoint) {
	for _, m := range allMounts() {
		if mountedNumber(m) == dev {
			out = append(out, mountpoint{m.Mountpoint, m.FSType, mountopt.Split(m.Options + "," + m.VFSOptions)})
		}
	}
	return out
}

// shareable reports whether several hosts may mount this type of filesystem at the same time.
func shareable(kind string) bool {
	return slices.Contains([]string{"gfs2", "ocfs2", "iso9660", "squashfs", "erofs"}, kind)
}

// deviceNumber returns the device number of a disk in the format that mountinfo uses.
func deviceNumber(dm string) string { return readTrimmed("/sys/block", dm, "dev") }

// mountOn returns the mount of a multipath device on a directory, or nil.
func mountOn(dm, dir string) *mountpoint {
	for _, m := range mountsOf(deviceNumber(dm)) {
		if m.dir == dir {
			return &m
		}
	}
	return nil
}

// checkFilesystem returns an error if the disk contains something other than w.Filesystem.
func (w *Wish) checkFilesystem(d *Disk) error {
	if w.Filesystem == "" || d.Filesystem == "" || d.Filesystem == w.Filesystem {
		return nil
	}
	return refuseContents(ErrOtherContents, advice.Shell("blkid -p %s", d.Device),
		"refusing to mount %s as %s: it contains %s", w.Volume, w.Filesystem, d.Filesystem)
}

// mount mounts the filesystem of a disk unless it is already mounted. If patient is set, it waits
// for the cluster to admit a GFS2 mount.
func (h *Host) mount(ctx context.Context, w *Wish, d *Disk, patient bool) error {
	to, err := filepath.EvalSymlinks(d.Device)
	if err != nil {
		return fmt.Errorf("mount %s: %w", w.Volume, err)
	}
	switch on := mountdir.DeviceOn(w.Mount); {
	case on != "" && on == deviceNumber(filepath.Base(to)):
		return ensurePanic(ctx, d.Device, mountOn(filepath.Base(to), w.Mount), w.Options)
	case on != "" && on == deviceNumber(overlayOf(wwidOfMap(filepath.Base(to)))):
		return nil
	case on != "":
		return api.Errorf(api.CodeConflict, "findmnt "+w.Mount, "another filesystem is already mounted on %s", w.Mount)
	}
	if d.Filesystem == "" {
		return refuseContents(ErrNoFilesystem, advice.Run("disk attach %s --mount %s --mkfs ext4", w.Volume, w.Mount),
			"%s has no filesystem to mount", w.Volume)
	}
	if err := os.MkdirAll(w.Mount, 0o755); err != nil {
		return fmt.Errorf("mount %s: %w", w.Volume, err)
	}
	h.protect(w)
	if !d.Made && needsFsck(w, d) && len(mountsOf(deviceNumber(filepath.Base(to)))) == 0 {
		return h.checkAndMount(ctx, w, d)
	}
	if w.PrivateReplay && d.ReadOnly && (isExt(d.Filesystem) || d.Filesystem == "xfs") {
		return h.mountWithReplay(ctx, w, d, filepath.Base(to))
	}
	return h.mountDevice(ctx, w, d, patient)
}

// ErrMountRefused matches the error of a mount command that has exited with a failure, as it does for an
// invalid option or a damaged filesystem. GFS2 has errors of its own.
var ErrMountRefused = errors.New("the mount was refused")

// These errors match the refusals of Attach that concern the contents of a disk.
var (
	ErrNoFilesystem  = errors.New("the disk has no filesystem")
	ErrNeedsRepair   = errors.New("the filesystem needs a manual repair")
	ErrOtherContents = errors.New("the disk contains something other than the requested filesystem")
)

// markedError makes an error match kind, and keeps its message.
type markedError struct {
	kind error
	error
}

func (e markedError) Unwrap() []error { return []error{e.kind, e.error} }

// refuseContents returns an api.CodeRefused error that matches kind.
func refuseContents(kind error, next, format string, args ...any) error {
	return markedError{kind, api.Errorf(api.CodeRefused, next, format, args...)}
}

// mountDevice mounts a filesystem on a directory that exists.
func (h *Host) mountDevice(ctx context.Context, w *Wish, d *Disk, patient bool) error {
	h.log("mounting the disk on %s", w.Mount)
	if d.Filesystem == "gfs2" {
		return h.mountGFS2(ctx, w, d.Device, patient)
	}
	options := mountOptions(w)
	if d.Filesystem == "xfs" && d.Service != "" {
		options += ",nouuid" // A clone that is mounted on this node must not block a failover.
	}
	if _, err := runTool(ctx, "mount", "-t", d.Filesystem, "-o", options, d.Device, w.Mount); err != nil {
		if exitCode(err) > 0 {
			err = markedError{ErrMountRefused, err}
		}
		return fmt.Errorf("mount %s on %s: %w", w.Volume, w.Mount, err)
	}
	return nil
}

func mountOptions(w *Wish) string {
	if w.Options == "" {
		return "_netdev"
	}
	return "_netdev," + w.Options
}

// unmount unmounts the filesystem of a disk from its recorded mount point.
func (h *Host) unmount(ctx context.Context, w *Wish, was *runtimeRecord, force bool) error {
	dir := was.Mount
	if dir == "" {
		dir = w.Mount
	}
	dm := filesystemDevice(was.WWID)
	if dm == "" {
		return nil
	}
	thawCtx, cancel := thawContext(ctx, force)
	defer cancel()
	if force {
		failWithoutPath(ctx, was.WWID)
	}
	if dir == "" || mountdir.DeviceOn(dir) != deviceNumber(dm) {
		if loggedIn(was.Target) {
			h.thawUnmounted(thawCtx, dm, was.Options, force)
		}
		return nil
	}
	if !force && !loggedIn(was.Target) { // umount would wait uninterruptibly for a path
		return api.Errorf(api.CodeUnreachable,
			"clusteradm disk check; or discard the unwritten data with clusteradm disk detach --force",
			"unmount %s: no path to the disk is up, and recent writes may not have reached it yet", dir)
	}
	// A refused detach must not end the freeze of a backup.
	if m := mountOn(dm, dir); m != nil && !shareable(m.kind) && (force || checkIdle(deviceNumber(dm), dir) == nil) {
		if err := h.thaw(thawCtx, dm, dir); err != nil && !force {
			return err
		}
	}
	if _, err := runTool(ctx, "umount", dir); err != nil {
		if !force {
			return api.Errorf(api.CodeConflict, advice.Shell("fuser -vm %s", dir), "unmount %s: %v", dir, err)
		}
		if _, err := runTool(ctx, "umount", "-l", dir); err != nil {
			return fmt.Errorf("unmount %s: %w", dir, err)
		}
	}
	return nil
}
