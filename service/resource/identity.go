package resource

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// DiskUse is a disk that a service mounts and that no other service may mount at the same time.
type DiskUse struct {
	// Device is the disk as the service's configuration spells it.
	Device string `json:"device"`
	// ID is the same for every name of the disk, on every node. A partition has the ID of its disk,
	// followed by "#" and its number.
	ID string `json:"id"`
	// ReadOnly is true if the service mounts the disk read-only.
	ReadOnly bool `json:"read_only,omitempty"`
}

// Conflicts reports whether two services would corrupt a filesystem by these uses.
func (a DiskUse) Conflicts(b DiskUse) bool {
	overlap := a.ID == b.ID || strings.HasPrefix(a.ID, b.ID+"#") || strings.HasPrefix(b.ID, a.ID+"#")
	return overlap && (!a.ReadOnly || !b.ReadOnly)
}

// DisksOf returns the disks that a service would mount on this node. It omits volumes of the
// cluster, which the targets protect, and disks whose configured type is a cluster filesystem.
func DisksOf(ctx context.Context, s *service.Spec) (out []DiskUse) {
	for _, r := range ordered(s.Resources, "") {
		if device := r.Device(); device != "" && !clusterFilesystem(r.Params["fstype"]) {
			out = append(out, DiskUse{Device: device, ID: diskID(ctx, device), ReadOnly: r.hasReadOnlyOption()})
		}
	}
	return out
}

// Shareable reports whether the disk holds a cluster filesystem. It reads the disk.
func (a DiskUse) Shareable(ctx context.Context) bool {
	return clusterFilesystem(query(ctx, typeQuery(ctx, a.Device)...))
}

// typeQuery returns the command that prints the type of the filesystem on a disk.
func typeQuery(ctx context.Context, device string) []string {
	return []string{"blkid", "-p", "-o", "value", "-s", "TYPE", "--", devicePath(ctx, device)}
}

// anyButGFS2 is the type with which mount(8) tries every filesystem except GFS2.
const anyButGFS2 = "nogfs2"

// filesystemType returns the type with which a resource mounts its disk. It returns "" for a share,
// a bind mount and an image file, and an error if the disk does not respond.
func filesystemType(ctx context.Context, j job) (string, error) {
	if info, err := os.Stat(j.Device()); j.Device() == "" || err == nil && info.Mode().IsRegular() {
		return "", nil
	}
	if kind := j.Params["fstype"]; kind != "" && kind != "auto" {
		return kind, nil
	}
	r, err := j.supervisor.Run(ctx, j.timeout("start", mountTime), []string{"PATH=" + path, "LC_ALL=C"},
		typeQuery(ctx, j.Device())...)
	switch {
	case err != nil || r.TimedOut:
		return "", outcome("blkid", r, err)
	case r.Exit != 0: // the disk may be readable a moment later
		return anyButGFS2, nil
	}
	return strings.TrimSpace(r.Output), nil
}

func clusterFilesystem(kind string) bool { return kind == "gfs2" || kind == "ocfs2" }

// DiskInUse returns a failure if one of the rivals mounts a disk of the service, under any name.
func DiskInUse(ctx context.Context, s *service.Spec, rivals []*service.Spec) *service.Failure {
	for _, own := range DisksOf(ctx, s) {
		for _, rival := range rivals {
			if slices.ContainsFunc(DisksOf(ctx, rival), own.Conflicts) && !own.Shareable(ctx) {
				return &service.Failure{During: service.Starting,
					Why: fmt.Sprintf("service %s uses the disk %s, and a second mount would corrupt it", rival.Name,
						own.Device)}
			}
		}
		if err := ctx.Err(); err != nil { // an interrupted query proves nothing
			return &service.Failure{During: service.Starting,
				Why: "the disks of other services could not be identified: " + err.Error()}
		}
	}
	return nil
}

// globalName matches the names that mean the same disk on every node.
var globalName = regexp.MustCompile(`^(/dev/disk/by-(id|uuid|partuuid)/|/dev/mapper/3[0-9a-f]{16}|(PART)?UUID=|-U)`)

// KnownOn returns the service without the disks whose names mean nothing on the node. /dev/sdb of
// a service that never runs there may be a local disk of another node.
func KnownOn(s *service.Spec, node string) *service.Spec {
	if s.Domain.Allows(node) {
		return s
	}
	return &service.Spec{Name: s.Name,
		Resources: slices.DeleteFunc(Flat(s), func(r service.Resource) bool { return !globalName.MatchString(r.Device()) })}
}

// query returns the output of a short command, or "" if it fails.
func query(ctx context.Context, args ...string) string {
	r, err := Direct{}.Run(ctx, 10*time.Second, []string{"PATH=" + path, "LC_ALL=C"}, args...)
	if err != nil || r.Exit != 0 {
		return ""
	}
	return strings.TrimSpace(r.Output)
}

// tagFlags translates the spellings of the OCF Filesystem agent into those of findfs(8).
var tagFlags = strings.NewReplacer("-U ", "UUID=", "-L ", "LABEL=", "-U", "UUID=", "-L", "LABEL=")

// devicePath returns the path of a device that may be named by a label or a UUID.
func devicePath(ctx context.Context, device string) string {
	switch {
	case filepath.IsAbs(device):
		return device
	case strings.HasPrefix(device, "-"):
		n := min(3, len(device))
		device = tagFlags.Replace(device[:n]) + device[n:]
	}
	return cmp.Or(query(ctx, "findfs", device), device)
}

// diskID returns DiskUse.ID. A disk that this node does not have is identified by its name.
func diskID(ctx context.Context, device string) string {
	var st unix.Stat_t
	if unix.Stat(devicePath(ctx, device), &st) != nil {
		return "name:" + filepath.Clean(device)
	}
	if st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return localID(fmt.Sprintf("file %d:%d", st.Dev, st.Ino))
	}
	return blockID(ctx, resolved(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev))))
}

// mappedPartition matches the device-mapper UUID that kpartx gives to a partition.
var mappedPartition = regexp.MustCompile(`^part(\d+)-`)

// blockID identifies the block device with the given directory in sysfs. A multipath map has the
// ID of its paths, and a loop device has the ID of its file.
func blockID(ctx context.Context, dir string) string {
	if number := sysfs(dir, "partition"); number != "" {
		return blockID(ctx, filepath.Dir(dir)) + "#" + number
	}
	uuid := sysfs(dir, "dm/uuid")
	if slaves, _ := filepath.Glob(dir + "/slaves/*"); len(slaves) > 0 {
		if m := mappedPartition.FindStringSubmatch(uuid); m != nil {
			return blockID(ctx, resolved(slaves[0])) + "#" + m[1]
		}
		if strings.HasPrefix(uuid, "mpath-") {
			return blockID(ctx, resolved(slaves[0]))
		}
	}
	if file := sysfs(dir, "loop/backing_file"); filepath.IsAbs(file) && sysfs(dir, "loop/offset") == "0" {
		if _, err := os.Stat(file); err == nil {
			return diskID(ctx, file)
		}
	}
	return cmp.Or(uuid, sysfs(dir, "device/wwid"), sysfs(dir, "wwid"), localID("device "+sysfs(dir, "dev")))
}

// localID returns an ID for an object whose number is meaningful only to the running kernel.
func localID(what string) string {
	boot, _ := env.BootID() // without it, equal numbers on two nodes count as one disk, which is safe
	return what + " of " + boot
}

// sysfs returns the contents of a small file in /sys or /proc, or "".
func sysfs(elements ...string) string {
	b, _ := os.ReadFile(filepath.Join(elements...)) // a missing attribute is empty
	return strings.TrimSpace(string(b))
}
