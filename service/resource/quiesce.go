package resource

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/quiesce"
)

// VolumeFinder returns the UUID of the volume that has the given name, UUID or WWID ("naa.…"), or "".
type VolumeFinder func(name string) (uuid string)

// SnapshotPlan describes how to take a consistent snapshot of a service that runs on this node.
type SnapshotPlan struct {
	quiesce.Plan
	// Volumes has the UUIDs of the volumes that the service names, and of those below its filesystems.
	Volumes []string
	// Warnings describe the data that the snapshot leaves out, or that is not frozen.
	Warnings []string
}

// PlanSnapshot finds the databases, filesystems and volumes of a service. It refuses to freeze a
// filesystem that holds one of the node's own directories.
func PlanSnapshot(s *service.Spec, find VolumeFinder, own ...string) (SnapshotPlan, error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return SnapshotPlan{}, err
	}
	return volumeMounts{mounttable.Parse(string(text), nil), "/sys", find}.plan(s, append(own, "/"))
}

// VolumesBelow returns the UUIDs of the volumes that store the filesystems and databases of a service
// that runs on this node.
func VolumesBelow(s *service.Spec, find VolumeFinder) (volumes []string) {
	text, _ := os.ReadFile("/proc/self/mountinfo") // without the list, no volume is found
	t := volumeMounts{mounttable.Parse(string(text), nil), "/sys", find}
	for _, r := range ordered(s.Resources, "") {
		dir := mountPointOf(r)
		if _, ok := databaseOf(r); ok {
			dir = r.Params["datadir"]
		}
		if dir != "" {
			volumes = append(volumes, t.volumesOf(t.holding(dir))...)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(volumes)))
}

// FreezableMount returns the filesystem that is mounted on dir, a path without symbolic links. Like
// PlanSnapshot, it refuses a filesystem that holds one of the node's own directories.
func FreezableMount(dir string, own ...string) (quiesce.Filesystem, error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return quiesce.Filesystem{}, err
	}
	t := volumeMounts{mounts: mounttable.Parse(string(text), nil)}
	m := t.visibleAt(dir)
	if m == nil || m.Mountpoint != dir {
		return quiesce.Filesystem{}, fmt.Errorf("nothing is mounted on %s", dir)
	}
	return quiesce.Filesystem{Dir: dir, MountID: m.ID}, t.refuseOwn(m, append(own, "/"))
}

// refuseOwn returns an error if the filesystem of m holds one of the directories.
func (t volumeMounts) refuseOwn(m *mountinfo.Info, own []string) error {
	for _, dir := range own {
		if holder := t.holding(dir); holder != nil && mountedDevice(holder) == mountedDevice(m) {
			return fmt.Errorf("%s cannot be frozen, because it also holds the node's directory %s", m.Mountpoint, dir)
		}
	}
	return nil
}

// volumeMounts relates the mounts of this node to the cluster's volumes.
type volumeMounts struct {
	mounts []*mountinfo.Info
	sys    string // the mount point of sysfs
	find   VolumeFinder
}

func (t volumeMounts) plan(s *service.Spec, own []string) (p SnapshotPlan, err error) {
	for _, name := range s.Volumes() {
		p.Volumes = append(p.Volumes, cmp.Or(t.find(name), name))
	}
	for _, r := range ordered(s.Resources, "") {
		k, _ := kindOf(r) // a resource of an unknown type is not running
		if db, ok := k.(database); ok {
			volumes := t.volumesOf(t.holding(r.Params["datadir"]))
			if volumes == nil {
				return p, fmt.Errorf("the data directory %s is not on a volume of the cluster", r.Params["datadir"])
			}
			p.Volumes, p.Locks = append(p.Volumes, volumes...), append(p.Locks, db.lock(job{placed: r, service: s.Name}))
		} else if dir := mountPointOf(r); dir != "" {
			volumes := t.volumesOf(t.holding(dir))
			p.Volumes = append(p.Volumes, volumes...)
			if volumes == nil && r.onVolume() {
				return p, fmt.Errorf("volume %s is not mounted on %s", diskOf(r).Volume, dir)
			} else if volumes == nil {
				p.Warnings = append(p.Warnings, dir+" is not on a volume of the cluster, so the snapshot leaves it out")
			}
		}
	}
	p.Volumes = slices.Compact(slices.Sorted(slices.Values(p.Volumes)))
	err = t.addFilesystems(&p, s, own)
	return p, err
}

// addFilesystems adds every writable filesystem on the volumes of p once, whatever has mounted it.
func (t volumeMounts) addFilesystems(p *SnapshotPlan, s *service.Spec, own []string) error {
	seen, mounted := map[string]bool{}, map[string]bool{}
	for _, m := range t.mounts {
		volumes := t.volumesOf(m)
		if seen[mountedDevice(m)] || t.visibleAt(m.Mountpoint) != m ||
			!slices.ContainsFunc(volumes, func(id string) bool { return slices.Contains(p.Volumes, id) }) {
			continue
		}
		seen[mountedDevice(m)] = true
		if err := t.refuseOwn(m, own); err != nil {
			return err
		}
		for _, id := range volumes {
			mounted[id] = true
			if !slices.Contains(p.Volumes, id) {
				p.Volumes = append(p.Volumes, id)
			}
		}
		if !slices.Contains(mountopt.Split(m.VFSOptions), "ro") {
			p.Filesystems = append(p.Filesystems, quiesce.Filesystem{Dir: m.Mountpoint, MountID: m.ID})
		}
	}
	for _, name := range s.Volumes() {
		if !mounted[t.find(name)] {
			p.Warnings = append(p.Warnings, "volume "+name+" has no mounted filesystem, so its writes were not frozen")
		}
	}
	return nil
}

func mountedDevice(m *mountinfo.Info) string { return fmt.Sprintf("%d:%d", m.Major, m.Minor) }

// holding returns the mount that holds a directory, or nil.
func (t volumeMounts) holding(dir string) *mountinfo.Info { return t.visibleAt(resolved(dir)) }

// visibleAt is like holding for a path without symbolic links.
func (t volumeMounts) visibleAt(path string) (found *mountinfo.Info) {
	for _, m := range t.mounts {
		if (m.Mountpoint == "/" || isUnder(path, m.Mountpoint)) && (found == nil || len(m.Mountpoint) >= len(found.Mountpoint)) {
			found = m
		}
	}
	return found
}

// volumesOf returns the volumes that store a filesystem, or nil if any part of it is stored elsewhere.
func (t volumeMounts) volumesOf(m *mountinfo.Info) []string {
	if m == nil {
		return nil
	}
	if m.FSType == "btrfs" { // its device number is virtual
		own, _ := filepath.Glob(t.sys + "/fs/btrfs/*/devices/" + filepath.Base(resolved(m.Source)))
		if len(own) == 1 {
			return t.volumesBelowAll(filepath.Dir(own[0]))
		}
	}
	return t.volumesBelow(t.sys + "/dev/block/" + mountedDevice(m))
}

// volumesBelow is like volumesOf for a block device's directory in sysfs. It follows partitions,
// stacked devices, and a loop device on the file of "clusteradm disk serve".
func (t volumeMounts) volumesBelow(dir string) []string {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return nil
	}
	name := sysfs(dir, "device/wwid")
	if m := t.visibleAt(sysfs(dir, "loop/backing_file")); m != nil && m.FSType == "fuse.blockhouse" {
		name = m.Source
	}
	switch {
	case sysfs(dir, "partition") != "":
		return t.volumesBelow(filepath.Dir(dir))
	case name != "" && t.find(name) != "":
		return []string{t.find(name)}
	}
	return t.volumesBelowAll(dir + "/slaves")
}

// volumesBelowAll is like volumesBelow for a directory of links to block devices.
func (t volumeMounts) volumesBelowAll(dir string) (all []string) {
	devices, _ := os.ReadDir(dir) // a device that is not stacked has none
	// All paths of a multipath map lead to one disk, and a failed path may not show its WWID.
	multipath := strings.HasPrefix(sysfs(filepath.Dir(dir), "dm/uuid"), "mpath-")
	for _, device := range devices {
		volumes := t.volumesBelow(filepath.Join(dir, device.Name()))
		all = append(all, volumes...)
		if volumes == nil && !multipath {
			return nil
		}
	}
	return all
}
