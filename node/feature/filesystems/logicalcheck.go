package filesystems

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/kernel/kernelmodule"
	"github.com/blockhouse-san/blockhouse/internal/mount/fstab"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountdir"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// mountHelper is where mount(8), and therefore a mount unit, looks for the mount helper.
const mountHelper = "/sbin/mount.gfs2"

// logicalCheck describes the logical volume that a host is about to use.
type logicalCheck struct {
	Name string `json:"name"` // GROUP/VOLUME
	// NewSize is the size of a volume that must not exist yet. If it is 0, the volume must exist.
	NewSize int64 `json:"new_size,omitempty"`
	// Planned is set if the volume may not have been created yet.
	Planned bool `json:"planned,omitempty"`
	// Adopt is set if the volume must contain GFS2, and must not be in use.
	Adopt bool `json:"adopt,omitempty"`
}

// faults returns everything that keeps this host from mounting the logical volume on dir. It changes nothing.
func (q logicalCheck) faults(ctx context.Context, dir string) []hostdisk.Fault {
	lv, err := sharedlv.Parse(q.Name)
	if err != nil {
		return []hostdisk.Fault{{What: err.Error(), Next: "lvs"}}
	}
	has, err := lv.Read()
	return slices.Concat(hostFaults(ctx), q.volumeFaults(lv, has, err), mountPointFaults(lv, has.GFS2, dir))
}

// hostFaults returns what this host lacks for any logical volume with GFS2.
func hostFaults(ctx context.Context) (faults []hostdisk.Fault) {
	add := func(what, next string) { faults = append(faults, hostdisk.Fault{What: what, Next: next}) }
	if os.Geteuid() != 0 {
		add("clusterd does not run as root", "run clusterd as root")
	}
	if _, err := exec.LookPath("lvm"); err != nil {
		add("missing packages: lvm2", distro.Local().Install("lvm2"))
	} else if !kernelstate.LVMLocksEnabled() {
		add("lvm2 does not use the cluster's locks", "clusteradm lvm enable")
	}
	if _, err := os.Stat(mountHelper); err != nil && systemd.Booted() {
		add(mountHelper+" is missing", "ln -s $(command -v clusteradm) "+mountHelper)
	}
	for _, module := range kernelmodule.Missing(ctx, "gfs2", "dlm") {
		add("missing kernel module: "+module, "boot a kernel that has this module, such as the distribution's standard kernel")
	}
	return faults
}

// volumeFaults judges the results of lv.Read.
func (q logicalCheck) volumeFaults(lv sharedlv.Name, has sharedlv.Facts, err error) []hostdisk.Fault {
	fault := func(next, format string, a ...any) []hostdisk.Fault {
		return []hostdisk.Fault{{What: fmt.Sprintf(format, a...), Next: next}}
	}
	switch {
	case err != nil:
		return fault("attach the disks of the volume group, and check them with vgs", "%v", err)
	case !has.Shared:
		return fault("create a volume group with vgcreate --shared", "volume group %s is not shared", lv.Group)
	case q.NewSize > 0 && has.Size > 0:
		return fault("choose another name, or keep its GFS2 filesystem with clusteradm fs adopt",
			"logical volume %s already exists, and fs create formats only a volume that it has created", lv)
	case q.NewSize > has.Free:
		return fault("choose a smaller --size, or add a disk with vgextend", "volume group %s has only %s free", lv.Group,
			status.Bytes(has.Free))
	case q.NewSize == 0 && has.Size == 0 && !q.Planned:
		return fault(advice.Shell("lvs %s", lv.Group), "logical volume %s does not exist", lv)
	case !q.Adopt:
	case has.Unread != nil:
		return fault(advice.Shell("lvs -a %s", lv.Group), "logical volume %s must be linear or striped, and not be moving: %v", lv, has.Unread)
	case has.GFS2 == nil:
		return fault(advice.Shell("lvs %s", lv.Group), "logical volume %s does not contain GFS2", lv)
	case isOpen(lv):
		return fault("unmount it, and stop what uses it", "logical volume %s is in use", lv)
	}
	return nil
}

// isOpen reports whether a volume may be mounted or otherwise in use on this host.
func isOpen(lv sharedlv.Name) bool {
	d := lv.Device()
	if d.Size == 0 {
		return false
	}
	n, err := groups.OpenCount(d.Dir)
	return n > 0 || err != nil
}

// mountPointFaults checks dir and fstab. sb is the superblock on the volume, or nil.
func mountPointFaults(lv sharedlv.Name, sb *ondisk.Superblock, dir string) (faults []hostdisk.Fault) {
	if err := mountdir.Check(dir, lv.Device().Number); err != nil {
		faults = append(faults, hostdisk.Fault{What: err.Error(), Next: "use a directory that is empty or missing, and that nothing else mounts"})
	} else if resolved, err := mountdir.Resolve(dir); err == nil && resolved != dir {
		faults = append(faults, hostdisk.Fault{What: dir + " leads through a symbolic link, which systemd does not allow for a mount point",
			Next: "use the directory " + resolved})
	}
	for _, e := range fstab.Read("/") {
		if e.Dir == dir || lv.IsSource(e.Source, sb) {
			faults = append(faults, hostdisk.Fault{What: "/etc/fstab has a line for " + e.Source + " on " + e.Dir,
				Next: "remove that line, and run systemctl daemon-reload"})
		}
	}
	return faults
}
