package hostdisk

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
)

// BootLogin is a node record of the administrator with which open-iscsi logs in at boot.
type BootLogin struct{ Target, Portal, Iface string }

// BootLogins returns the node records with the startup mode automatic, except for those of attached
// disks. root is "/" except in tests.
func BootLogins(root string) (out []BootLogin) {
	for _, path := range slices.Concat(glob(root, openiscsi.Dir, "nodes/*/*/*"), glob(root, openiscsi.RecordDir, "nodes/*/*/*")) {
		record := []byte(readTrimmed(path))
		automatic := openiscsi.Value(record, "node.startup") == "automatic" ||
			openiscsi.Value(record, "node.conn[0].startup") == "automatic"
		address := openiscsi.Value(record, "node.conn[0].address")
		if strings.Contains(address, ":") {
			address = "[" + address + "]"
		}
		l := BootLogin{Target: openiscsi.Value(record, "node.name"), Iface: filepath.Base(path),
			Portal: address + ":" + openiscsi.Value(record, "node.conn[0].port")}
		if automatic && l.Iface != iface && !slices.Contains(out, l) {
			out = append(out, l)
		}
	}
	return out
}

// Run logs in with the record. It succeeds if the session already exists.
func (l BootLogin) Run(ctx context.Context) error {
	const sessionExists = 15 // exit status of iscsiadm
	_, err := runTool(ctx, "iscsiadm", "-m", "node", "-T", l.Target, "-p", l.Portal, "-I", l.Iface, "--login")
	if failed := (*commandError)(nil); errors.As(err, &failed) && failed.code == sessionExists {
		return nil
	}
	return err
}
