package file

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
)

// openDevice fills in info with the properties that the kernel reports for a block device.
func (s *File) openDevice(info *block.Info, st *syscall.Stat_t) error {
	s.blockDev = true
	var err error
	if info.Size, err = deviceSize(s.fd); err != nil {
		return err
	}
	lbs, err := unix.IoctlGetInt(s.fd, unix.BLKSSZGET)
	if err != nil {
		return fmt.Errorf("get the logical block size: %w", err)
	}
	if lbs > info.BlockSize {
		return fmt.Errorf("the device's logical block size of %d bytes is larger than the volume's block size of %d",
			lbs, info.BlockSize)
	}
	if pbs, err := unix.IoctlGetInt(s.fd, unix.BLKPBSZGET); err == nil && pbs > info.PhysBlock && pbs&(pbs-1) == 0 &&
		pbs <= 1<<20 {
		info.PhysBlock = pbs
	}
	discards, zeroes := discardsOf("/sys", st.Rdev)
	info.Caps.Thin = discards && !info.Caps.ReadOnly
	// Without discard support, Unmap writes zeroes. With it, the data read afterwards is up to the
	// device, unless the device also deallocates when it writes zeroes.
	info.Caps.UnmapZeroes = !discards || zeroes
	return nil
}

// attr reads a sysfs attribute of a device. For a partition it falls back to the parent disk.
func attr(sys string, rdev uint64, name string) string {
	dir, err := filepath.EvalSymlinks(filepath.Join(sys, "dev/block",
		fmt.Sprintf("%d:%d", unix.Major(rdev), unix.Minor(rdev))))
	if err != nil {
		return ""
	}
	for _, d := range []string{dir, filepath.Dir(dir)} {
		files, _ := filepath.Glob(d + "/" + name)
		for _, f := range files {
			if b, err := os.ReadFile(f); err == nil {
				return strings.TrimSpace(string(b))
			}
		}
	}
	return ""
}

// discardsOf reports whether a device supports discard, and whether it also deallocates when it
// writes zeroes. Support for a write-zeroes command (write_zeroes_max_bytes) does not imply the
// latter, because most disks then write every block. Newer kernels report it for all devices, and
// older kernels for SCSI disks.
func discardsOf(sys string, rdev uint64) (discards, zeroes bool) {
	limit := func(name string) bool {
		n, _ := strconv.ParseUint(attr(sys, rdev, "queue/"+name), 10, 64)
		return n > 0
	}
	mode := attr(sys, rdev, "device/scsi_disk/*/zeroing_mode")
	return limit("discard_max_bytes") && limit("discard_granularity"),
		limit("write_zeroes_unmap_max_hw_bytes") || strings.HasSuffix(mode, "_unmap")
}

// blkDiscard discards a range. Its contents are undefined afterwards.
func blkDiscard(fd int, off, n int64) error {
	r := [2]uint64{uint64(off), uint64(n)}
	if _, _, e := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.BLKDISCARD, uintptr(unsafe.Pointer(&r))); e != 0 {
		return e
	}
	return nil
}

// inUse returns an error that names the users of a block device that cannot be opened exclusively:
// mounts, swap, stacked devices, or another backing store.
func inUse(path string) error {
	why := users("/", path)
	if f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_CLOEXEC, 0); err == nil {
		if h := describeLockHolder(f); h != "" {
			why = append(why, "opened as a backing store"+h)
		}
		_ = f.Close()
	}
	if len(why) == 0 {
		return fmt.Errorf("%w, but the kernel does not report the user; check lsblk %s", ErrInUse, path)
	}
	return fmt.Errorf("%w: %s; release the device first", ErrInUse, strings.Join(why, ", "))
}

// users lists the users of a block device, based on /proc and /sys under root.
func users(root, path string) []string {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return nil
	}
	id := func(rdev uint64) string { return fmt.Sprintf("%d:%d", unix.Major(rdev), unix.Minor(rdev)) }
	dir := filepath.Join(root, "sys/dev/block", id(st.Rdev))
	// The device itself, and its partitions.
	names := map[string]string{id(st.Rdev): path}
	parts, _ := filepath.Glob(dir + "/*/partition")
	dirs := []string{dir}
	for _, p := range parts {
		d := filepath.Dir(p)
		if b, err := os.ReadFile(d + "/dev"); err == nil {
			names[strings.TrimSpace(string(b))] = "/dev/" + filepath.Base(d)
			dirs = append(dirs, d)
		}
	}
	var out []string
	if b, err := os.ReadFile(filepath.Join(root, "proc/self/mountinfo")); err == nil {
		for _, m := range mounttable.Parse(string(b), nil) {
			if name := names[fmt.Sprintf("%d:%d", m.Major, m.Minor)]; name != "" {
				out = append(out, fmt.Sprintf("%s is mounted on %s", name, m.Mountpoint))
			}
		}
	}
	if b, err := os.ReadFile(filepath.Join(root, "proc/swaps")); err == nil {
		for line := range strings.Lines(string(b)) {
			w := strings.Fields(line)
			var sw unix.Stat_t
			if len(w) > 1 && w[1] == "partition" && unix.Stat(w[0], &sw) == nil && names[id(sw.Rdev)] != "" {
				out = append(out, names[id(sw.Rdev)]+" is used as swap")
			}
		}
	}
	for _, d := range dirs {
		hs, _ := filepath.Glob(d + "/holders/*")
		for _, h := range hs {
			n := filepath.Base(h)
			if b, err := os.ReadFile(h + "/dm/name"); err == nil {
				n = "dm device " + strings.TrimSpace(string(b))
			}
			out = append(out, n+" is stacked on top of the device")
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// discard discards a range of a block device. Parts smaller than the discard granularity are left
// unchanged.
func (s *File) discard(off, n int64) error {
	for {
		if err := blkDiscard(s.fd, off, n); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
