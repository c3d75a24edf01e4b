package lockspaces

import "github.com/blockhouse-san/blockhouse/internal/mount/fstab"

// requiresDaemon is the option that the manual of release 0.4.0 advised. It makes systemd stop the mount and its
// applications whenever clusterd restarts.
const requiresDaemon = "x-systemd.requires=clusterd.service"

// mountsRequiringDaemon returns the mount points whose line in the fstab below root has the option requiresDaemon.
func mountsRequiringDaemon(root string) (dirs []string) {
	for _, e := range fstab.Read(root) {
		if e.Has(requiresDaemon) {
			dirs = append(dirs, e.Dir)
		}
	}
	return dirs
}
