package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
)

// RemoveLeftovers removes the open-iscsi records and the multipath configuration of the disks that
// this host had before it crashed or rebooted. It does nothing if the host has a disk.
func (h *Host) RemoveLeftovers(ctx context.Context) error {
	return withSetupLock(ctx, func() error {
		if disks, err := h.Volumes(); err != nil || len(disks) > 0 {
			return err
		}
		return h.dropSetup(ctx)
	})
}

// dropSetup removes the setup that all disks share, and the records of disks that a crash has left.
// The caller has checked that this package has no disk. The disks of "disk attach --print" and the
// node records of other arrays keep what they need.
func (h *Host) dropSetup(ctx context.Context) error {
	old := slices.DeleteFunc(ifaceRecords(), func(path string) bool { return !isDiskRecord(path) })
	if slices.ContainsFunc(old, startsAtBoot) {
		return errors.Join(hideIface(ctx), removeHostUnits(ctx))
	}
	for _, path := range old { // iscsiadm cannot delete a record that a crash has truncated
		if len(sessions(recordTarget(path))) > 0 {
			continue
		}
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
	if err := errors.Join(removeIface(ctx), unconfigure(ctx)); err != nil {
		return err
	}
	return removeHostUnits(ctx)
}

// recordTarget returns the name of the target to which the node record at path belongs.
func recordTarget(path string) string { return filepath.Base(filepath.Dir(filepath.Dir(path))) }

// isDiskRecord reports whether this package or its script has created the node record at path. Up to
// release 0.4.0, the discovery of another array also bound its records to our iface record.
func isDiskRecord(path string) bool {
	origin := openiscsi.Value([]byte(readTrimmed(path)), "node.discovery_type") // "" in a truncated record
	return strings.Contains(recordTarget(path), ".disk.") && (origin == "static" || origin == "")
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
