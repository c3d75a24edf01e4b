package hostdisk

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// autoactivationRuleFile returns the path of the udev rule for one disk. Like hideRuleFile, it comes after the
// rules that run blkid, and before those of mdadm and LVM.
func autoactivationRuleFile(wwid string) string {
	return "/run/udev/rules.d/61-blockhouse-disk-" + wwid + ".rules"
}

// autoactivationRule renames the two types of contents that udev activates, on a disk, its paths and their
// partitions. LVM and mdadm read the labels themselves, so their commands still work.
func autoactivationRule(wwid string) string {
	const rename = `ENV{ID_FS_TYPE}=="LVM2_member|linux_raid_member", ENV{ID_FS_TYPE}="blockhouse_inactive"`
	return fmt.Sprintf(`SUBSYSTEM=="block", ENV{ID_SERIAL}=="%[1]s", %[2]s
SUBSYSTEM=="block", ENV{DM_UUID}=="*mpath-%[1]s", %[2]s
`, wwid, rename)
}

// preventAutoactivation keeps udev from activating the volume groups and RAID arrays on a disk, until the disk
// is detached or the host reboots. A thin pool or an array that is active in two kernels is corrupted.
func preventAutoactivation(ctx context.Context, wwid string) error {
	path := autoactivationRuleFile(wwid)
	err := os.MkdirAll(filepath.Dir(path), 0o755)
	if err == nil {
		err = durable.WriteFile(path, []byte(autoactivationRule(wwid)), 0o644)
	}
	if err != nil {
		return fmt.Errorf("install the udev rule that prevents autoactivation: %w", err)
	}
	reloadUdev(ctx)
	return nil
}

// allowAutoactivation removes the rule of preventAutoactivation, if the disk has one.
func allowAutoactivation(ctx context.Context, wwid string) error {
	path := autoactivationRuleFile(wwid)
	if !exists(path) {
		return nil
	}
	defer reloadUdev(ctx)
	return remove(path)
}

// activeContents returns the logical volumes and RAID arrays that are active on a device or on its partitions. sys is the
// directory of block devices in sysfs.
func activeContents(sys, device string) (out []string) {
	for _, dir := range glob(sys, device, "holders/*") {
		switch holder := filepath.Base(dir); {
		case strings.HasPrefix(readTrimmed(sys, holder, "dm/uuid"), "LVM-"):
			out = append(out, "/dev/mapper/"+readTrimmed(sys, holder, "dm/name"))
		case strings.HasPrefix(holder, "md"):
			out = append(out, "/dev/"+holder)
		default:
			out = append(out, activeContents(sys, holder)...)
		}
	}
	return out
}

// warnOfActiveContents warns about the volumes and arrays that were activated before the host got the rule of preventAutoactivation.
func (h *Host) warnOfActiveContents(g *api.DiskGrant) {
	if dm := mapOf(g.WWID); dm != "" {
		if active := activeContents("/sys/block", dm); len(active) > 0 {
			h.warn("disk %s has active devices on this host: %s; deactivate them with vgchange -an GROUP or mdadm --stop",
				g.Volume, strings.Join(active, ", "))
		}
	}
}

// MayAutoactivate reports whether the disk may contain a volume group or a RAID array, and this host
// does not prevent its activation.
func (d *Disk) MayAutoactivate() bool {
	return !d.noAutoactivation && slices.Contains([]string{partitionTable, "LVM2_member", "linux_raid_member"}, d.Filesystem)
}
