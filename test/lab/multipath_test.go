package lab

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

var multipathModules = []string{"dm_multipath", "dm_service_time"}

// apart attaches the cluster's nodes n1, n2, ... to a network segment, each in its own network
// namespace.
func (l *Lab) apart(br *testnet.Bridge, nodes int) cluster.Option {
	l.t.Helper()
	var ports []*testnet.Port
	for i := 1; i <= nodes; i++ {
		ports = append(ports, br.Attach(l.Net.Node(fmt.Sprintf("n%d", i)), fmt.Sprintf("10.99.0.%d/24", i)))
	}
	return cluster.Apart(ports...)
}

// configureMultipath installs the settings that `clusteradm multipath conf` prints.
func (g *Guest) configureMultipath() {
	g.t.Helper()
	conf := func(what string) string {
		out, err := exec.Command(filepath.Join(cluster.Bin(g.t), "clusteradm"), "multipath", "conf", what).Output()
		if err != nil {
			g.t.Fatal(err)
		}
		return string(out)
	}
	g.MustRun(`cat >/etc/multipath.conf <<'X'
defaults {
	user_friendly_names no
	polling_interval 1
	max_polling_interval 2
}
` + conf("multipath") + `X
cat >/tmp/ours <<'X'
` + conf("iscsid") + `X
awk -F' = ' 'NR == FNR { ours[$1]; next } !($1 in ours)' /tmp/ours /etc/iscsi/iscsid.conf >/tmp/theirs
cat /tmp/theirs /tmp/ours >/etc/iscsi/iscsid.conf`)
}

// multipath logs the guest in to every node that has a replica of the volume, and returns the
// dm-multipath device for those paths. The guest's initiator must be running.
func (g *Guest) multipath(c *cluster.Cluster, v api.Volume, lun api.LUN) string {
	g.t.Helper()
	g.configureMultipath()
	found := strings.Join(g.Discover(c.Node(v.ISR[0]).IP), "\n") // any node reports all portals
	for _, n := range v.ISR {
		at := c.Node(n).IP
		if !strings.Contains(found, at+":3260,") {
			g.t.Errorf("discovery at %s does not name the portal of %s:\n%s", v.ISR[0], n, found)
		}
		g.Login(lun.Target, at, 1)
	}
	dev := "/dev/mapper/" + lun.WWID
	// multipathd finds disks through udev's database. Without SYSTEMD_IGNORE_CHROOT, udevd does
	// nothing in a chroot.
	g.MustRun(`export SYSTEMD_IGNORE_CHROOT=1
/lib/systemd/systemd-udevd --daemon
udevadm trigger --subsystem-match=block --sysname-match='sd*' --action=add
udevadm settle -t 30
multipathd -d -s >/run/multipathd.log 2>&1 &
for i in $(seq 200); do [ -e ` + dev + ` ] && exit 0; sleep 0.1; done
cat /run/multipathd.log; exit 1`)
	if out := g.MustRun("cat /sys/class/iscsi_session/*/recovery_tmo | sort -u"); strings.TrimSpace(out) != "3" {
		g.t.Errorf("with multipathd a path fails after %q seconds, want 3", out)
	}
	return dev
}

// inSync waits until the cluster's only volume has the given number of in-sync replicas.
func inSync(c *cluster.Cluster, copies int) (v api.Volume) {
	c.Wait("all replicas are in sync", 90*time.Second, func() (bool, string) {
		err := fmt.Errorf("no volume")
		for _, n := range c.Nodes {
			if !n.Running() {
				continue
			}
			s, serr := n.Status()
			if serr == nil && !s.Stale && len(s.Volumes) == 1 {
				v, err = s.Volumes[0], nil
			}
		}
		return err == nil && v.State == "ready" && len(v.ISR) == copies, fmt.Sprint(cluster.JSON(v), err)
	})
	return v
}
