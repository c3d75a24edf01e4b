// Package sharedlv inspects the logical volumes of shared volume groups, and changes them with the
// commands of lvm2, which take the cluster's locks.
package sharedlv

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// Name identifies a logical volume.
type Name struct{ Group, Volume string }

// Parse parses GROUP/VOLUME, /dev/GROUP/VOLUME or /dev/mapper/GROUP-VOLUME.
func Parse(text string) (n Name, err error) {
	var complete bool
	if mapped, is := strings.CutPrefix(text, "/dev/mapper/"); is {
		// Device-mapper doubles the hyphens within each name.
		group, volume, found := strings.Cut(strings.ReplaceAll(mapped, "--", "\x00"), "-")
		n, complete = Name{strings.ReplaceAll(group, "\x00", "-"), strings.ReplaceAll(volume, "\x00", "-")}, found
	} else {
		n.Group, n.Volume, complete = strings.Cut(strings.TrimPrefix(text, "/dev/"), "/")
	}
	if !complete {
		return Name{}, fmt.Errorf("invalid logical volume %.100q: must be GROUP/VOLUME", text)
	}
	for _, part := range []string{n.Group, n.Volume} {
		if err := meta.CheckName(part); err != nil {
			return Name{}, fmt.Errorf("invalid logical volume %.100q: %w", text, err)
		}
	}
	return n, nil
}

// String returns GROUP/VOLUME.
func (n Name) String() string { return n.Group + "/" + n.Volume }

// Path returns the device of the volume while it is active.
func (n Name) Path() string { return "/dev/" + n.String() }

// Device is an active logical volume. The zero value stands for an inactive one.
type Device struct {
	Number string // MAJOR:MINOR
	Size   int64  // bytes
	Dir    string // in sysfs
}

// Device returns the state of the volume on this host. It reads only sysfs, so it never blocks on a disk.
func (n Name) Device() Device {
	read := func(elem ...string) string {
		b, _ := os.ReadFile(filepath.Join(elem...)) // the device may be removed meanwhile
		return strings.TrimSpace(string(b))
	}
	mapped := strings.ReplaceAll(n.Group, "-", "--") + "-" + strings.ReplaceAll(n.Volume, "-", "--")
	dirs, _ := filepath.Glob("/sys/block/dm-*") // the pattern is valid
	for _, dir := range dirs {
		if read(dir, "dm/name") == mapped {
			sectors, _ := strconv.ParseInt(read(dir, "size"), 10, 64)
			return Device{read(dir, "dev"), sectors * meta.SectorSize, dir}
		}
	}
	return Device{}
}
