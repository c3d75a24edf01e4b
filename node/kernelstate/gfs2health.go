package kernelstate

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/diskclaim"
)

// Blockage is a state of a mounted filesystem in which accesses wait.
type Blockage string

// The blockages, the most basic one first.
const (
	NoPath     Blockage = "no-path"    // a disk of the filesystem has no working path
	Frozen     Blockage = "frozen"     // some host has frozen the filesystem
	Recovering Blockage = "recovering" // the lockspace is stopped, or a journal has not been replayed
)

// Blockage returns why accesses to the filesystem wait on this node, or "".
func (g *GFS2) Blockage() Blockage {
	switch {
	case hasNoPath(g.deviceDir()):
		return NoPath
	case g.attribute("freeze") == "1":
		return Frozen
	case g.Recovering():
		return Recovering
	}
	return ""
}

// Recovering reports whether the filesystem's lockspace is stopped, or a journal has not been replayed.
func (g *GFS2) Recovering() bool { return g.attribute("lock_module/block") == "1" }

// LockspaceStopped reports whether the filesystem's lockspace waits for the cluster, for example for a fence.
func (g *GFS2) LockspaceStopped() bool {
	_, space, _ := strings.Cut(g.Name, ":")
	return deviceAttribute(filepath.Join(g.root, "sys/kernel/dlm", space), "recover_status") == "0"
}

// HasMember reports whether the filesystem's lockspace in the kernel has the member with a DLM node ID.
func (g *GFS2) HasMember(id string) bool {
	_, space, _ := strings.Cut(g.Name, ":")
	_, err := os.Stat(filepath.Join(g.root, "sys/kernel/config/dlm/cluster/spaces", space, "nodes", id))
	return space != "" && err == nil
}

// Journals returns how many journals the kernel has read, or 0 if the mount helper has not recorded that in runDir.
// It also returns how many journals another host must know to replay this host's.
func (g *GFS2) Journals(runDir string) (known, used int) {
	dir := filepath.Join(g.root, "sys/fs/gfs2", g.Name)
	return diskclaim.KnownJournals(runDir, dir), diskclaim.UsedJournals(dir)
}

// DeviceSize returns the size of the filesystem's device in bytes, or 0 if it is unknown.
func (g *GFS2) DeviceSize() int64 {
	sectors, _ := strconv.ParseInt(deviceAttribute(g.deviceDir(), "size"), 10, 64)
	return sectors * 512
}

// MountPoint returns a directory on which the filesystem is mounted in this mount namespace, or "". It
// also reports whether an error would make the kernel withdraw from that mount while it can write.
func (g *GFS2) MountPoint() (dir string, withdraws bool) {
	table, _ := os.ReadFile(filepath.Join(g.root, "proc/self/mountinfo")) // the mount point is then unknown
	for _, m := range mounttable.Parse(string(table), nil) {
		if m.FSType == "gfs2" && fmt.Sprintf("%d:%d", m.Major, m.Minor) == g.Device {
			return m.Mountpoint, !slices.ContainsFunc(mountopt.Split(m.VFSOptions), func(o string) bool {
				return o == "errors=panic" || o == "debug" || o == "spectator"
			})
		}
	}
	return "", false
}

func (g *GFS2) deviceDir() string { return filepath.Join(g.root, "sys/dev/block", g.Device) }

// deviceAttribute returns a sysfs attribute of a block device, or "" if the device does not have it.
func deviceAttribute(dir, name string) string {
	b, _ := os.ReadFile(filepath.Join(dir, name))
	return strings.TrimSpace(string(b))
}

// hasNoPath reports whether the transport to a SCSI disk below a device is down. A multipath map needs
// one of its disks, and any other device needs all of them.
func hasNoPath(dir string) bool {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return false
	}
	if deviceAttribute(dir, "partition") != "" {
		dir = filepath.Dir(dir)
	}
	below, _ := filepath.Glob(filepath.Join(dir, "slaves", "*")) // the pattern is valid
	if strings.HasPrefix(deviceAttribute(dir, "dm/uuid"), "mpath-") {
		return !slices.ContainsFunc(below, func(path string) bool { return !hasNoPath(path) })
	}
	if deviceAttribute(dir, "md/level") != "" { // the array may be redundant
		return false
	}
	state := deviceAttribute(dir, "device/state")
	return state == "blocked" || strings.HasSuffix(state, "offline") || slices.ContainsFunc(below, hasNoPath)
}
