package lockspaces

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/mountopt"
)

// requiresDaemon is the option that the manual of release 0.4.0 advised. It makes systemd stop the mount and its
// applications whenever clusterd restarts.
const requiresDaemon = "x-systemd.requires=clusterd.service"

// mountsRequiringDaemon returns the mount points whose line in the fstab below root has the option requiresDaemon.
func mountsRequiringDaemon(root string) (dirs []string) {
	table, _ := os.ReadFile(filepath.Join(root, "etc/fstab")) // a host may have none
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) >= 4 && !strings.HasPrefix(fields[0], "#") && slices.Contains(mountopt.Split(fields[3]), requiresDaemon) {
			dirs = append(dirs, filepath.Clean(strings.ReplaceAll(fields[1], `\040`, " ")))
		}
	}
	return dirs
}
