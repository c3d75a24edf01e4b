package hostdisk

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/openiscsi"
)

// RemoveLeftovers removes the open-iscsi records and the multipath configuration of the disks that
// this host had before it crashed or rebooted. It does nothing if the host has a disk.
func (h *Host) RemoveLeftovers(ctx context.Context) error {
	return withSetupLock(ctx, func() error {
		old := slices.Concat(glob(openiscsi.Dir, "nodes/*/*", iface), glob(openiscsi.RecordDir, "nodes/*/*", iface))
		if disks, err := h.Volumes(); err != nil || len(disks) > 0 || slices.ContainsFunc(old, startsAtBoot) {
			return err
		}
		for _, path := range old { // iscsiadm cannot delete a record that a crash has truncated
			if err := remove(path); err != nil {
				return fmt.Errorf("remove an old open-iscsi record: %w", err)
			}
			portal := filepath.Dir(path)
			_, _ = os.Remove(portal), os.Remove(filepath.Dir(portal)) // only if they are empty
		}
		prefix, suffix, _ := strings.Cut(multipathFileOf("*"), "*")
		for _, path := range glob(multipathFileOf("*")) {
			wwid := strings.TrimSuffix(strings.TrimPrefix(path, prefix), suffix)
			_, _ = runTool(ctx, "multipath", "-w", wwid) // fails if the wwids file does not list the disk
		}
		return h.dropSetup(ctx)
	})
}

// startsAtBoot reports whether open-iscsi itself logs in with a node record, as it does after the
// script of "disk attach --print".
func startsAtBoot(record string) bool {
	return openiscsi.Value([]byte(readTrimmed(record)), "node.startup") == "automatic"
}

func glob(pattern ...string) []string {
	found, _ := filepath.Glob(filepath.Join(pattern...)) // only a malformed pattern is an error
	return found
}
