package hostdisk

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
)

// iface is the name of the open-iscsi iface record that holds the initiator name with which this
// host logs in to the cluster.
const iface = openiscsi.OwnIface

// ifaceTransport is the setting that the iface record must not have. A discovery without -I uses
// every iface record that names a transport, and then no longer uses the host's own initiator name.
// It skips a record without a transport. Such a record still works with -I, and the node records
// that are created through it get the default transport, tcp.
//
// The record cannot be left out, because "iscsiadm -m session -r ID" fails without it.
const ifaceTransport = "iface.transport_name"

// setInitiatorName creates or updates the iface record with the given initiator name.
func setInitiatorName(ctx context.Context, initiator string) error {
	path := ifaceFile()
	if path == "" {
		if _, err := runTool(ctx, "iscsiadm", "-m", "iface", "-I", iface, "-o", "new"); err != nil {
			return fmt.Errorf("set the initiator name %s in open-iscsi: %w", initiator, err)
		}
		if path = ifaceFile(); path == "" {
			return fmt.Errorf("open-iscsi has no record of the interface %s in %s or %s", iface, openiscsi.Dir,
				openiscsi.RecordDir)
		}
	}
	_, err := updateRecord(ctx, path, [][2]string{{"iface.iscsi_ifacename", iface}, {ifaceTransport, ""},
		{"iface.initiatorname", initiator}})
	return err
}

// hideIface removes the transport from an iface record that release 0.4.0 or earlier has written.
// It changes no node record and no session, and takes no lock if there is nothing to remove.
func hideIface(ctx context.Context) error {
	path := ifaceFile()
	if path == "" || openiscsi.Value([]byte(readTrimmed(path)), ifaceTransport) == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	if _, err := updateRecord(ctx, path, [][2]string{{ifaceTransport, ""}}); err != nil {
		return fmt.Errorf("hide the iface record %s from the discovery of other targets: %w", iface, err)
	}
	return nil
}

// removeIface removes the iface record unless a node record refers to it. It does not use
// iscsiadm, which would delete those node records, including the records of other arrays.
func removeIface(ctx context.Context) error {
	path := ifaceFile()
	if path == "" || len(ifaceRecords()) > 0 {
		return hideIface(ctx)
	}
	if err := remove(path); err != nil {
		return fmt.Errorf("remove the Blockhouse interface from open-iscsi: %w", err)
	}
	return nil
}

// ifaceFile returns the path of the iface record, or "" if it does not exist.
func ifaceFile() string {
	for _, dir := range []string{openiscsi.RecordDir, openiscsi.Dir} {
		if path := filepath.Join(dir, "ifaces", iface); exists(path) {
			return path
		}
	}
	return ""
}

// ifaceRecords returns the paths of all node records that refer to the iface record.
func ifaceRecords() []string {
	return slices.Concat(glob(openiscsi.Dir, "nodes/*/*", iface), glob(openiscsi.RecordDir, "nodes/*/*", iface))
}
