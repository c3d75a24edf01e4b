package kernelstate

import (
	"os"
	"path/filepath"
	"strings"
)

// Mounts returns the lock tables of the shared GFS2 filesystems that this node's kernel has
// mounted. Every lease renewal reports them, so that mkfs-gfs and fsck-gfs can check with the
// cluster before they write. The kernel has a sysfs directory for each mount, named after the lock
// table, or after the device for a single-node filesystem.
func Mounts(root string) []string {
	es, err := os.ReadDir(filepath.Join(root, "sys/fs/gfs2"))
	if err != nil {
		return nil // the module is not loaded
	}
	var out []string
	for _, e := range es {
		if strings.Contains(e.Name(), ":") {
			out = append(out, e.Name())
		}
	}
	return out
}
