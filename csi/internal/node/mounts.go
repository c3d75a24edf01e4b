package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// deviceFile is the file in the staging directory onto which a block volume's device is mounted.
const deviceFile = "device"

// disk is the state of a volume on this node. Reading it never blocks on the volume.
type disk struct {
	hostdisk.State
	table []*mountinfo.Info // all mounts of the host
	uuid  string
	loops []string // the read-only loop devices on the disk, such as loop3
}

func (s *Server) inspect(volume string) (*disk, error) {
	state, err := s.host.State(volume)
	if err != nil {
		return nil, err
	}
	text, err := os.ReadFile("/proc/self/mountinfo")
	return &disk{state, mounttable.Parse(string(text), nil), volume, readOnlyLoops(state.Map)}, err
}

func isDevice(m *mountinfo.Info) bool { return m.FSType == "devtmpfs" }

func isReadOnly(m *mountinfo.Info) bool { return slices.Contains(strings.Split(m.Options, ","), "ro") }

// hasSuperblockOption reports whether the filesystem of m has one of the options, on all its mounts.
func hasSuperblockOption(m *mountinfo.Info, options ...string) bool {
	return slices.ContainsFunc(strings.Split(m.VFSOptions, ","), func(o string) bool { return slices.Contains(options, o) })
}

// owns reports whether m, which may be nil, is a mount of the disk's filesystem or device file.
func (d *disk) owns(m *mountinfo.Info) bool {
	if m == nil || d.Map == "" {
		return false
	}
	number, file := fmt.Sprintf("%d:%d", m.Major, m.Minor), strings.TrimPrefix(m.Root, "/")
	return number == d.Number || number == d.Overlay || isDevice(m) && (file == d.Map || slices.Contains(d.loops, file))
}

// at returns the topmost mount of any device on a path, or nil.
func (d *disk) at(path string) *mountinfo.Info {
	for _, m := range slices.Backward(d.table) {
		if m.Mountpoint == path {
			return m
		}
	}
	return nil
}

// find returns the disk's mount on a target path or in a staging directory, or nil.
func (d *disk) find(path string) *mountinfo.Info {
	for _, m := range []*mountinfo.Info{d.at(path), d.at(filepath.Join(path, deviceFile))} {
		if d.owns(m) {
			return m
		}
	}
	return nil
}

// publishedAt returns a mount point of the disk outside its staging directory, or "".
func (d *disk) publishedAt(staging string) string {
	staged := d.find(staging)
	for _, m := range d.table {
		if d.owns(m) && (staged == nil || !samePlace(m.Mountpoint, staged.Mountpoint)) {
			return m.Mountpoint
		}
	}
	return ""
}

// isOnlyPublication reports whether the disk's filesystem is mounted on target and for no other pod.
func (d *disk) isOnlyPublication(target string) bool {
	return d.Mount != "" && d.owns(d.at(target)) && !slices.ContainsFunc(d.table, func(m *mountinfo.Info) bool {
		return d.owns(m) && !samePlace(m.Mountpoint, target) && !samePlace(m.Mountpoint, d.Mount)
	})
}

// samePlace reports whether two paths name the same directory entry. If the kubelet's directory is
// itself a bind mount, every mount below it appears under two paths.
func samePlace(a, b string) bool {
	if filepath.Base(a) != filepath.Base(b) {
		return false
	}
	dirA, errA := os.Stat(filepath.Dir(a))
	dirB, errB := os.Stat(filepath.Dir(b))
	return errA == nil && errB == nil && os.SameFile(dirA, dirB)
}

// checkPath validates a path in a request.
func checkPath(field, path string) error {
	if path != "" && (!filepath.IsAbs(path) || filepath.Clean(path) == "/") {
		return plugin.Invalid("invalid %s %.200q: must be an absolute path other than /", field, path)
	}
	return plugin.Required(field, path)
}

// resolve returns a path as the mount table shows it. It does not access the last element, which
// may be the root of a failed filesystem.
func resolve(path string) string {
	path = filepath.Clean(path)
	if dir, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
		return filepath.Join(dir, filepath.Base(path))
	}
	return path // nothing is mounted below a directory that does not exist
}

// createMountPoint creates a file for a device, or else a directory, unless it exists.
func createMountPoint(path string, device bool) (err error) {
	if device {
		err = unix.Mknod(path, unix.S_IFREG|0o600, 0)
	} else {
		err = unix.Mkdir(path, 0o750)
	}
	if errors.Is(err, fs.ErrExist) {
		if _, err := os.Readlink(path); err == nil {
			return plugin.Invalid("invalid mount point %s: must not be a symbolic link", path)
		}
	} else if err != nil {
		return fmt.Errorf("create the mount point %s: %w", path, err)
	}
	return nil
}

// bind mounts a device file or a directory on target, which it creates.
func bind(source, target string, device, readOnly bool) (err error) {
	if err := createMountPoint(target, device); err != nil {
		return err
	}
	if readOnly {
		err = bindReadOnly(source, target)
	} else {
		err = unix.Mount(source, target, "", unix.MS_BIND, "")
	}
	if errors.Is(err, unix.ENOSYS) {
		return api.Errorf(api.CodeRefused, "upgrade the node's kernel", "read-only mounts need Linux 5.12 or later")
	} else if err != nil {
		return fmt.Errorf("mount %s on %s: %w", source, target, err)
	}
	return nil
}

// bindReadOnly makes the mount read-only before it appears. A remount would not propagate from the
// plugin's mount namespace to the host.
func bindReadOnly(source, target string) error {
	fd, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	err = unix.MountSetattr(fd, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
	if err == nil {
		err = unix.MoveMount(fd, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH)
	}
	return errors.Join(err, unix.Close(fd))
}

// unbind undoes bind. It never removes a directory that has contents.
func (d *disk) unbind(target string) error {
	if d.at(target) != nil {
		if err := unix.Unmount(target, unix.UMOUNT_NOFOLLOW); err != nil {
			return api.Errorf(api.CodeInternal, advice.Shell("fuser -vm %s", target)+", on the node", "unmount %s: %v", target,
				err)
		}
	}
	if err := os.Remove(target); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
