package lab

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// On a machine with systemd and the installed package, GFS2 has errors=panic after disk attach,
// after a reboot, and when a service mounts the disk.
func TestGFS2PanicsAfterReboot(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	const panics = "grep ' /srv/g gfs2 .*errors=panic' /proc/mounts"
	s := newCluster(t, 1)
	g := s.nodes[0]
	g.MustRun(`clusteradm volume create shared --size 128M --replicas 1
mkfs-gfs -O -q -p lock_dlm -t demo:g -j 1 -J 8 $(clusteradm disk attach shared -o name)
clusteradm disk attach shared --mount /srv/g; echo kept >/srv/g/file; ` + panics)
	s.reboot(g)
	g = s.nodes[0]
	g.MustRun(eventually + "eventually mountpoint -q /srv/g; grep kept /srv/g/file; " + panics)
	g.MustRun(`clusteradm disk detach shared
clusteradm service add files --device $(clusteradm disk attach shared -o name) --fs /srv/g --timeout 5m
grep kept /srv/g/file; ` + panics)
}
