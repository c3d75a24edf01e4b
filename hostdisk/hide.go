package hostdisk

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

const (
	// hideRuleFile comes after the rules that run blkid, and before those of btrfs, mdadm, bcache and LVM.
	hideRuleFile = "/run/udev/rules.d/61-blockhouse-hide.rules"
	hideScript   = "/run/blockhouse-disks-hide.sh"
)

//go:embed hide.sh
var hideScriptText []byte

// hideRule discards what blkid has found, because the later rules and the links in /dev/disk depend on it.
// ID_FS_TYPE gets a value of its own, because the rule of bcache probes every device that has none.
// The rule does not set DM_UDEV_DISABLE_OTHER_RULES_FLAG, with which systemd could consider a mounted device gone.
const hideRule = `SUBSYSTEM!="block", GOTO="blockhouse_end"
ACTION=="remove", GOTO="blockhouse_end"
KERNEL=="sd*", ATTRS{vendor}=="BLKHOUSE", GOTO="blockhouse_check"
ENV{DM_UUID}=="mpath-*|` + overlayPrefix + `*", GOTO="blockhouse_check"
KERNEL=="loop*", ATTRS{loop/backing_file}=="?*", GOTO="blockhouse_check"
GOTO="blockhouse_end"

LABEL="blockhouse_check"
PROGRAM!="/bin/sh ` + hideScript + `", GOTO="blockhouse_end"
ENV{ID_FS_TYPE}="blockhouse_claim", ENV{ID_FS_USAGE}="", ENV{ID_FS_UUID}="", ENV{ID_FS_UUID_ENC}="", ENV{ID_FS_LABEL}="", \
	ENV{ID_FS_LABEL_ENC}="", ENV{ID_PART_TABLE_TYPE}="", ENV{ID_PART_ENTRY_TYPE}="", ENV{ID_PART_ENTRY_UUID}="", \
	ENV{ID_PART_ENTRY_NAME}="", ENV{ID_PART_GPT_AUTO_ROOT}="", ENV{UDISKS_IGNORE}="1", SYMLINK=""
ENV{DM_NAME}=="?*", SYMLINK+="mapper/$env{DM_NAME} disk/by-id/dm-name-$env{DM_NAME} disk/by-id/dm-uuid-$env{DM_UUID}"

LABEL="blockhouse_end"
`

// HideContents keeps udev from acting on the contents of the disks that this host attaches by their UUID,
// until the next reboot. Such a disk belongs to a tenant's user, so the host must not activate its LVM or
// RAID, or offer it under a label that the user has chosen. That includes the disk's paths, their
// partitions, and loop devices on the disk.
func (h *Host) HideContents(ctx context.Context) error {
	isNew := readTrimmed(hideRuleFile) != strings.TrimSpace(hideRule)
	err := errors.Join(os.MkdirAll(filepath.Dir(hideRuleFile), 0o755), durable.WriteFile(hideScript, hideScriptText, 0o644),
		durable.WriteFile(hideRuleFile, []byte(hideRule), 0o644))
	if err != nil {
		return fmt.Errorf("install the udev rule that hides the contents of disks: %w", err)
	}
	reloadUdev(ctx)
	if isNew {
		return h.reprocessDisks()
	}
	return nil
}

// reprocessDisks makes udev apply its current rules to the attached disks, their paths and their loop devices.
func (h *Host) reprocessDisks() error {
	volumes, err := h.Volumes()
	for _, volume := range volumes {
		state, failed := h.State(volume)
		if failed != nil || state.Map == "" {
			err = errors.Join(err, failed)
			continue
		}
		devices := append(pathsOf(state.Map), state.Map)
		for _, holder := range holdersOf("/sys/block", state.Map) {
			if strings.HasPrefix(holder, "/dev/loop") {
				devices = append(devices, filepath.Base(holder))
			}
		}
		for _, device := range devices {
			_ = os.WriteFile(filepath.Join("/sys/block", device, "uevent"), []byte("change"), 0) // the device may be gone
		}
	}
	return err
}
