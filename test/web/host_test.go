package web

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

// TestRealHost gives a disk to a guest with a real kernel, with the lines that the wizard prints.
func TestRealHost(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "chromium", "node", "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid")
	l := lab.New(t)
	bridge := l.Bridge("10.99.0.1/24")
	addresses := []string{bridge.IP(), "10.99.0.2", "10.99.0.3"}
	for _, ip := range addresses[1:] {
		add := l.Start(testproc.Spec{Name: "address", Args: []string{"ip", "address", "add", ip + "/32", "dev", "lo"}})
		if err := add.Wait(time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	c := cluster.New(t, 3, cluster.Within(l.Net.Hub(), addresses...), cluster.Profile(tolerant),
		cluster.Config("[lease]\nttl = \"10s\"")).Up()
	bin := cluster.Bin(t)
	if out, err := exec.CommandContext(t.Context(), "cp", filepath.Join(bin, "clusteradm"),
		filepath.Join(l.Share, "bin")).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	host := l.Boot(lab.Config{Name: "web1", Links: []lab.Link{{Bridge: bridge, CIDR: "10.99.0.11/24"}},
		Modules: []string{"dm_multipath", "dm_service_time"}, Timeout: 10 * time.Minute, Lifetime: 30 * time.Minute})[0]
	host.StartInitiator("iqn.1993-08.org.debian:01:web1")
	host.StartMultipath()
	// The guest cannot reach a mirror. Without package lists, apt-get accepts the installed versions.
	host.MustRun("mount -t tmpfs lists /var/lib/apt/lists")

	s := setup{Suite: "realHost", Bin: bin, Nodes: nodesOf(c), Output: l.Share, start: l.Start}
	startDriver(t, s, func(_ testing.TB, r request) (any, error) {
		if r.Kind != "paste" {
			return nil, fmt.Errorf("unknown request %q", r.Kind)
		}
		return host.Run("set -e\ncd " + l.InGuest(l.Share) + "\n" + r.Lines)
	}).runTests(t)
}
