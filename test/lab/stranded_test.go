package lab

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
)

// TestStrandedHost takes only the iSCSI path from a host that holds GFS2 locks. That host keeps its lease,
// so the other host can continue only if the cluster evicts it (SAFETY §5.25).
func TestStrandedHost(t *testing.T) {
	one, two := managedHosts(t)
	one.MustRun("clusteradm fs create shared --size 128M --mount /srv/shared --hosts host1,host2")
	one.refused("clusteradm disk detach shared --host host2 --yes", "filesystem")
	two.MustRun("echo synced >/srv/shared/file; sync /srv/shared/file /srv/shared")

	two.lab.Net.Drop(two.Port(0), nil, testnet.Traffic{DestinationPort: 3260})
	two.MustRun("echo cached >>/srv/shared/file") // the host cannot release this lock without its disk
	one.MustRun(`echo later >>/srv/shared/file; sync /srv/shared/file
test "$(xargs </srv/shared/file)" = "synced later"
clusteradm fence history -o json | grep 'no path to volume shared'`)
	if err := two.Kill(); err != nil {
		t.Fatal(err)
	}
}
