package gfs

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// evenMounted is the option that skips the mountedBy check.
const evenMounted = "even-if-mounted"

// lockTableOf returns the lock table of the filesystem on d, or "" if d holds no filesystem that
// several nodes could mount.
func lockTableOf(d disk.Device) string {
	f, err := fs.Open(d)
	if err != nil || ondisk.CString(f.Super.LockProto[:]) == "lock_nolock" {
		return ""
	}
	return ondisk.CString(f.Super.LockTable[:])
}

// mountedBy queries the local clusterd and returns an error if any node has, or may have, a
// filesystem with this lock table mounted. A node that is lost but not yet fenced may still write,
// so its last known mounts count.
//
// On a host without clusterd, mountedBy returns nil. Only local mounts can be detected there, and
// opening the device has already checked for those.
func mountedBy(ctx context.Context, table string) error {
	if _, err := os.Stat(socket()); err != nil || table == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	st, err := clusterStatus(ctx)
	if err != nil {
		return fmt.Errorf("check with clusterd whether a node has %s mounted: %w\n"+
			"start clusterd, or use --%s if you are sure that no node has it mounted", table, err, evenMounted)
	}
	var by []string
	for _, n := range st.Nodes {
		for _, m := range n.Mounts {
			if m == table && n.State != api.NodeFenced && n.State != api.NodeLeft {
				by = append(by, n.Name)
			}
		}
	}
	switch {
	case len(by) > 0:
		return inUsef("%s is mounted on %s: unmount it there first", table, strings.Join(by, ", "))
	case st.Stale:
		return fmt.Errorf("cannot check whether a node has %s mounted, because the cluster has no leader: "+
			"see clusteradm status, or use --%s if you are sure that no node has it mounted", table, evenMounted)
	}
	return nil
}
