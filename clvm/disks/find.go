package disks

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/clvm/text"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Search configures which devices are scanned for physical volumes.
type Search struct {
	// Named lists block devices and files. If it is not empty, only these are scanned.
	Named []string
	// MayLack makes Find skip the entries of Named that do not exist, as if they were missing
	// disks. Otherwise Find fails.
	MayLack bool
	// Conf is lvm.conf.
	Conf text.Section
	// File is the path of LVM2's devices file. If it is empty, every disk is scanned.
	File string
	// Lenient makes Find keep the disks from which earlier releases served volumes: a path that
	// multipathd has not claimed, a disk outside devices/scan, and a disk that a filter accepts
	// when it is read as a Go regular expression.
	Lenient bool
	// Sys and Dev replace /sys and /dev in tests.
	Sys, Dev string
	// Medium returns the Medium that receives the writes to a device. If it is nil, writes go to
	// the device.
	Medium func(path string) Medium
}

// Open opens a device, which need not be in the result of Find. It refuses to open a device for
// writing if Admits refuses the device.
func (s *Search) Open(path string, how How) (*Disk, error) {
	if s != nil && how != Read {
		if err := s.Admits(path); err != nil {
			return nil, err
		}
	}
	d, err := Open(path, how)
	if err != nil || s == nil {
		return d, err
	}
	d.by = s
	if s.Medium != nil {
		d.medium = s.Medium(path)
	}
	return d, nil
}

// ErrExcluded reports a device that the configuration excludes.
var ErrExcluded = errors.New("the device is excluded")

// Admits returns an error if a device must not become a physical volume. It ignores the devices
// file, because a new physical volume is added to that file.
func (s *Search) Admits(path string) error {
	if err := s.checkNotMember(path); err != nil {
		return err
	}
	name := s.kernelName(path)
	named := slices.ContainsFunc(s.Named, func(n string) bool { return Same(n, path) })
	if name != "" {
		if s.inMultipath(name, s.multipathWWIDs()) {
			return fmt.Errorf("%w: it is listed in multipath's wwids file\n"+
				"next: use its multipath map, or remove the entry with %s", ErrMember, advice.Shell("multipath -w %s", path))
		}
		if why := s.whyUnusable(name, named); why != "" {
			return fmt.Errorf("%w: %s", ErrExcluded, why)
		}
		if len(s.Named) > 0 && !named {
			return fmt.Errorf("%w: it is not listed in --devices or $BLOCKHOUSE_LVM_DEVICES", ErrExcluded)
		}
	}
	if named {
		return nil
	}
	filter, err := s.nameFilter()
	if err != nil {
		return err
	}
	if name != "" {
		filter.aliases[s.devPath(name)] = append(filter.aliases[s.devPath(name)], path)
		path = s.devPath(name)
	}
	if key := filter.rejects(path); key != "" {
		return fmt.Errorf("%w: %s in lvm.conf rejects it", ErrExcluded, key)
	}
	return nil
}

// Found is a device that may be a physical volume.
type Found struct {
	Path string
	// IDs restricts the device to these physical volume UUIDs, which the devices file lists under
	// another name. Nil allows any UUID.
	IDs []string

	by *Search
}

// Open opens the device.
func (f Found) Open(how How) (*Disk, error) { return f.by.Open(f.Path, how) }

// Find returns the devices to scan. It omits, without opening them, partitioned disks, multipath
// paths, components of other devices, and devices that lvm.conf's filters reject.
func (s *Search) Find() ([]Found, error) {
	if len(s.Named) > 0 {
		return s.findNamed()
	}
	filter, err := s.nameFilter()
	if err != nil {
		return nil, err
	}
	file, err := s.readDevicesFile()
	if err != nil {
		return nil, err
	}
	names, err := os.ReadDir(filepath.Join(s.sys(), "class/block"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var renamed []string
	if file != nil {
		renamed = file.renamed()
	}
	wwids := s.multipathWWIDs()
	var out []Found
	for _, n := range names {
		name, path := n.Name(), s.devPath(n.Name())
		if unix.Access(path, unix.F_OK) != nil {
			continue // a container may have no device node for it
		}
		if filter.rejects(path) != "" || s.whyUnusable(name, file != nil) != "" || s.holder(name) != "" ||
			s.inMultipath(name, wwids) {
			continue
		}
		if file == nil {
			out = append(out, Found{path, nil, s})
			continue
		}
		// A device with a stable identifier is never treated as a renamed device, because it may be
		// a clone.
		if id := s.identify(name); file.match(path, id) >= 0 {
			out = append(out, Found{path, nil, s})
		} else if len(renamed) > 0 && !s.mapped(name, "LVM-") &&
			(len(id.names) == 0 || s.Conf.Str("devices/search_for_devnames", "auto") == "all") {
			out = append(out, Found{path, renamed, s})
		}
	}
	return out, nil
}

func (s *Search) findNamed() (out []Found, err error) {
	wwids := s.multipathWWIDs()
	for _, path := range s.Named {
		if _, err := os.Stat(path); err != nil {
			if s.MayLack {
				continue
			}
			return nil, fmt.Errorf("%w: remove the device from --devices or $BLOCKHOUSE_LVM_DEVICES", err)
		}
		if name := s.kernelName(path); name != "" && (s.holder(name) != "" || s.inMultipath(name, wwids)) {
			continue
		}
		if !slices.ContainsFunc(out, func(f Found) bool { return Same(f.Path, path) }) {
			out = append(out, Found{Path: path, by: s})
		}
	}
	return out, nil
}

// Candidate returns a device to scan in addition to those of Find. The caller has checked it with
// Admits.
func (s *Search) Candidate(path string) Found { return Found{Path: path, by: s} }

func (s *Search) devPath(name string) string {
	return filepath.Join(s.dev(), strings.ReplaceAll(name, "!", "/"))
}

// Sees returns an error if a scan would not find the device as the physical volume with the given
// UUID.
func (s *Search) Sees(path, id string) error {
	found, err := s.Find()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(found, func(f Found) bool { return Same(f.Path, path) })
	switch {
	case i >= 0 && (found[i].IDs == nil || slices.Contains(found[i].IDs, id)):
		return nil
	case len(s.Named) == 0 && s.File != "" && s.kernelName(path) != "" && s.Admits(path) == nil:
		return fmt.Errorf("%w: it is not listed in %s; add it with %s, or pass it with --devices",
			ErrUnseen, s.File, advice.Shell("lvmdevices --adddev %s", path))
	case len(s.Named) > 0:
		return fmt.Errorf("%w: it is not listed in --devices or $BLOCKHOUSE_LVM_DEVICES; add it there", ErrUnseen)
	}
	return fmt.Errorf("%w: it is in use, or it is not a disk that the filters in lvm.conf allow; "+
		"pass it with --devices", ErrUnseen)
}

// ErrUnseen is returned for a device that is not scanned.
var ErrUnseen = errors.New("the device is not scanned")

// Same reports whether two paths refer to the same device or file.
func Same(a, b string) bool {
	if a == b {
		return true
	}
	x, err := os.Stat(a)
	if err != nil {
		return false
	}
	y, err := os.Stat(b)
	if err != nil {
		return false
	}
	if x.Mode().Type() == fs.ModeDevice && y.Mode().Type() == fs.ModeDevice {
		return x.Sys().(*syscall.Stat_t).Rdev == y.Sys().(*syscall.Stat_t).Rdev
	}
	return os.SameFile(x, y)
}

func (s *Search) sys() string { return or(s.Sys, "/sys") }
func (s *Search) dev() string { return or(s.Dev, "/dev") }

func or(a, b string) string {
	if a == "" {
		return b
	}
	return a
}

// whyUnusable returns why a block device cannot be a physical volume, or "". listed is true if the
// user has listed the device, in which case it may be a logical volume.
func (s *Search) whyUnusable(name string, listed bool) string {
	dir := s.sysDir(name)
	if size := sysfs(dir + "/size"); size == "" || size == "0" {
		return "its size is 0"
	}
	entries, _ := os.ReadDir(dir)
	if slices.ContainsFunc(entries, func(e os.DirEntry) bool { // sda1 is in the directory of sda
		return strings.HasPrefix(e.Name(), name) && unix.Access(dir+"/"+e.Name()+"/partition", unix.F_OK) == nil
	}) {
		return "it has partitions"
	}
	if s.mapped(name, "LVM-") && !listed && !s.Conf.Bool("devices/scan_lvs", false) {
		return "it is a logical volume, and devices/scan_lvs in lvm.conf is 0"
	}
	return ""
}

// mapped reports whether a device is a device-mapper device whose UUID starts with kind.
func (s *Search) mapped(name, kind string) bool {
	return strings.HasPrefix(name, "dm-") &&
		strings.HasPrefix(sysfs(filepath.Join(s.sys(), "class/block", name, "dm/uuid")), kind)
}

// sysfs reads a short sysfs file. It avoids os.ReadFile, which makes three times as many system
// calls, because a host has thousands of these files.
func sysfs(path string) string {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	b := make([]byte, 4096)
	n, err := unix.Read(fd, b)
	if errors.Join(err, unix.Close(fd)) != nil {
		return ""
	}
	return strings.TrimSpace(string(b[:n]))
}
