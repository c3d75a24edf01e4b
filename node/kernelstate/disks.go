package kernelstate

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/scsi"
)

// Disks describes the disks at the bottom of a device stack, which store the device's data.
type Disks struct {
	// LUNs lists the hexadecimal NAA identifiers of the disks that a Blockhouse cluster serves, not
	// necessarily this cluster.
	LUNs []string
	// Others is true if there are other disks too. Only their own storage array can revoke this
	// node's access to them. It is also true for a LUN that this node reaches under an unknown
	// initiator name.
	Others bool
}

// Add merges the disks of another device into d.
func (d *Disks) Add(more Disks) {
	d.LUNs = append(d.LUNs, more.LUNs...)
	slices.Sort(d.LUNs)
	d.LUNs = slices.Compact(d.LUNs)
	d.Others = d.Others || more.Others
}

// DisksOf returns the disks underneath a device. A regular file counts as Others.
func DisksOf(path string) (Disks, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return Disks{}, fmt.Errorf("stat %s: %w", path, err)
	}
	if st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return Disks{Others: true}, nil
	}
	return disksOf("/", fmt.Sprintf("%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev)))
}

// OnOwnSessions reports whether all disks underneath the device MAJOR:MINOR are Blockhouse LUNs that
// this kernel has logged in to.
func OnOwnSessions(device string) bool {
	d, err := disksOf("/", device)
	return err == nil && len(d.LUNs) > 0 && !d.Others
}

// MountedOn returns the disks of the gfs2 filesystem that uses the given lockspace, if the kernel
// has mounted it or is mounting it. Otherwise it returns no disks.
func MountedOn(space string) (Disks, error) { return mountedOn("/", space) }

func mountedOn(root, space string) (d Disks, err error) {
	ids, err := filepath.Glob(filepath.Join(root, "sys/fs/gfs2", "*:"+space, "id"))
	if err != nil {
		return d, err
	}
	for _, id := range ids {
		b, err := os.ReadFile(id)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the mount was aborted
		}
		if err != nil {
			return d, err
		}
		on, err := disksOf(root, strings.TrimSpace(string(b)))
		if err != nil {
			return d, err
		}
		d.Add(on)
	}
	return d, nil
}

// disksOf returns the disks underneath the device "major:minor".
func disksOf(root, dev string) (Disks, error) {
	dir, err := filepath.EvalSymlinks(filepath.Join(root, "sys/dev/block", dev))
	if err != nil {
		return Disks{}, fmt.Errorf("find the block device %s: %w", dev, err)
	}
	return disksBelow(dir, "")
}

// disksBelow returns the disks underneath the device with the given sysfs directory. mapNAA is the NAA
// identifier in the WWID of the multipath map to which the device belongs as a path, or "".
func disksBelow(dir, mapNAA string) (d Disks, err error) {
	if _, err := os.Stat(filepath.Join(dir, "partition")); err == nil {
		dir = filepath.Dir(dir)
	}
	parts, err := os.ReadDir(filepath.Join(dir, "slaves"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return d, err
	}
	for _, p := range parts { // a multipath map, an encrypted disk, …
		at, err := filepath.EvalSymlinks(filepath.Join(dir, "slaves", p.Name()))
		if err != nil {
			return d, err
		}
		on, err := disksBelow(at, naaOfMap(dir))
		if err != nil {
			return d, err
		}
		d.Add(on)
	}
	if len(parts) > 0 {
		return d, nil
	}
	if naa := lunNAA(dir, mapNAA); naa != "" {
		return Disks{LUNs: []string{naa}, Others: !hasKnownInitiator(dir)}, nil
	}
	return Disks{Others: true}, nil
}

// naaOfMap returns the NAA identifier in the WWID of a multipath map, or "" for any other device.
func naaOfMap(dir string) string {
	uuid, _ := os.ReadFile(filepath.Join(dir, "dm/uuid")) // only device-mapper devices have the file
	if naa, ok := strings.CutPrefix(strings.TrimSpace(string(uuid)), "mpath-3"); ok {
		return naa
	}
	return ""
}

// lunNAA returns the NAA identifier of a disk that a Blockhouse cluster serves, or "" for any other
// disk. After an interrupted scan the kernel has no identifier for a path, but udev has read it for the map.
func lunNAA(dir, mapNAA string) string {
	if !isBlockhouse(filepath.Join(dir, "device/vendor")) {
		return ""
	}
	page, err := os.ReadFile(filepath.Join(dir, "device/vpd_pg83"))
	if err != nil {
		return mapNAA
	}
	ids, _ := scsi.ParseDeviceID(page) // use whatever could be parsed
	for _, x := range ids {
		if x.Assoc == scsi.AssocLU && x.Type == scsi.DesignatorNAA {
			return hex.EncodeToString(x.Value)
		}
	}
	return ""
}
