package lab

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// vendorMultipathConf installs the kinds of settings that distributions and storage vendors ship: friendly
// names, a blacklist of everything but the vendor's own arrays, and overrides for all devices.
const vendorMultipathConf = `cat >/etc/multipath.conf <<'END'
defaults {
	user_friendly_names yes
	find_multipaths yes
}
blacklist {
	wwid ".*"
	device {
		vendor ".*"
		product ".*"
	}
}
blacklist_exceptions {
	wwid "^3600a098"
	device {
		vendor "OTHER"
		product ".*"
	}
}
overrides {
	path_grouping_policy multibus
	no_path_retry fail
	failback manual
	flush_on_last_del yes
}
END
`

// administer runs clusteradm on the leader and returns its output.
func administer(t *testing.T, c *cluster.Cluster, command string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	out, err := c.Leader().Command(ctx, "clusteradm "+command)
	return out, err
}

func mustAdminister(t *testing.T, c *cluster.Cluster, command string) string {
	t.Helper()
	out, err := administer(t, c, command)
	if err != nil {
		t.Fatalf("clusteradm %s: %v\n%s", command, err, out)
	}
	return out
}

// awaitOutput repeats a clusteradm command until its output contains want.
func awaitOutput(t *testing.T, c *cluster.Cluster, command, want string) {
	t.Helper()
	c.Wait("clusteradm "+command+" prints "+want, 5*time.Minute, func() (bool, string) {
		out, _ := administer(t, c, command)
		if strings.Contains(out, want) {
			return true, ""
		}
		time.Sleep(2 * time.Second)
		return false, out
	})
}

// prints runs a script and checks that its output contains each of the wanted texts.
func (h *host) prints(script string, want ...string) {
	h.t.Helper()
	out, err := h.Run(script)
	for _, w := range want {
		if err != nil || !strings.Contains(out, w) {
			h.t.Fatalf("%s\ndoes not print %q: %v\n%s", script, w, err, out)
		}
	}
}

// eventually defines a shell function that repeats a command for up to five minutes.
const eventually = `eventually() { local end=$((SECONDS + 300)); until "$@"; do test $SECONDS -lt $end || return; sleep 2; done; }
`

// A host with a token and another vendor's multipath.conf keeps its disk through a replica move and a resize,
// and can detach it next to a slow disk and without iscsid.
func TestDiskFollowsItsVolume(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid", "debugfs")
	l := New(t)
	br := l.Bridge("10.99.0.254/24")
	c := cluster.New(t, 3, l.apart(br, 3), slow("20s")).Up()
	mustAdminister(t, c, "volume create db --size 32M --replicas 1 --node n1")
	mustAdminister(t, c, "volume create slow --size 32M --replicas 1")
	mustAdminister(t, c, "host token create web1 "+l.Share+"/web1")
	l.nodePrograms(t)
	h := l.guests(t, br, 1, 1, Config{Modules: multipathModules, Timeout: 12 * time.Minute, Lifetime: 25 * time.Minute})[0]
	h.StartInitiator("iqn.1993-08.org.debian:01:web1")
	h.MustRun("mkdir -p /etc/blockhouse; cp /lab/web1 /etc/blockhouse/host.json")
	h.StartMultipath()
	h.MustRun(vendorMultipathConf + `sed -i 's/^overrides {/&\n\tfast_io_fail_tmo 1/' /etc/multipath.conf`)
	before := h.MustRun(traces)

	h.prints(attachDB+" 2>&1; dmsetup ls; echo timeout $(cat /sys/class/iscsi_session/*/recovery_tmo); clusteradm disk check",
		"mpatha", "times out in less than 3 s", "timeout 3", "db: ok, 1 of 1 path up")
	h.MustRun(`sed -i /fast_io_fail_tmo/d /etc/multipath.conf
printf 'multipaths {\n\tmultipath {\n\t\twwid %s\n\t\talias data\n\t}\n}\n' $(cut -d- -f2 /sys/block/dm-0/dm/uuid) >>/etc/multipath.conf
multipathd reconfigure`)
	t.Log("attached")

	// disk follow is not running yet, so the host's only path must not be removed.
	const write = "dd if=/dev/zero of=/srv/db/file bs=4k count=1 conv=fsync 2>&1; "
	awaitOutput(t, c, "session list", "web1")
	mustAdminister(t, c, "volume replica replace db n1 n2")
	awaitOutput(t, c, "status", "is waiting for host web1")
	if out, err := administer(t, c, "volume replica remove db n1 --yes"); err == nil ||
		!strings.Contains(out, "last path to the volume from web1") {
		t.Fatalf("the last path of a host is removed: %v\n%s", err, out)
	}
	h.MustRun(write + "clusteradm disk follow >/lab/follow.log 2>&1 & echo $! >/run/follow.pid")
	h.prints(eventually+`moved() { [[ $(clusteradm disk check || true) = "db: ok, 1 of 1 path up" ]]; }
eventually moved || { clusteradm disk check || true; cat /lab/follow.log; false; }
`+write+"iscsiadm -m session; multipathd show maps raw format '%n %Q'", "10.99.0.2:3260", "data on")
	t.Log("the host has followed the replica")

	mustAdminister(t, c, "volume resize db --size 48M")
	h.MustRun(eventually + `eventually grep -qx 98304 /sys/block/dm-0/size; kill $(cat /run/follow.pid)`)
	t.Log("the device has grown")

	// The attach of another disk hangs in mkfs. Meanwhile db gets an error mark, which e2fsck clears.
	h.prints(eventually+`mkdir /tmp/first; printf '#!/bin/sh\ntouch /tmp/begun; until test -e /tmp/go; do sleep 1; done; exec /sbin/mkfs.ext4 "$@"\n' >/tmp/first/mkfs.ext4
chmod +x /tmp/first/mkfs.ext4; PATH=/tmp/first:$PATH clusteradm disk attach slow --mkfs ext4 & slow=$!
eventually test -e /tmp/begun
umount /srv/db; debugfs -w -R 'ssv state 2' /dev/mapper/data
clusteradm disk detach db; `+attachDB+` 2>&1; test -e /srv/db/file
echo "still slow: $(jobs -r | wc -l)"; touch /tmp/go; wait $slow; clusteradm disk detach slow
dumpe2fs -h /dev/mapper/data | grep state: | tr -s ' ' | tr '\n' .`, "still slow: 1", "Filesystem state: clean.")
	t.Log("detached, repaired and attached next to a slow disk")

	// A failed logout does not keep the volume from being returned to the cluster, and disk follow
	// retries the logout.
	h.prints(`printf '#!/bin/sh\nexit 8\n' >/tmp/first/iscsiadm; chmod +x /tmp/first/iscsiadm
PATH=/tmp/first:$PATH clusteradm disk detach db 2>&1; clusteradm disk check || true`,
		"its iSCSI sessions remain", "db is detached from this host", "the iSCSI logout failed")
	if out := mustAdminister(t, c, "disk list"); strings.Contains(out, "web1") {
		t.Errorf("the volume was not returned:\n%s", out)
	}
	h.MustRun("clusteradm disk follow >/lab/follow.log 2>&1 & echo $! >/run/follow.pid")
	h.awaitNoTraces(before)

	h.prints(eventually+`kill $(cat /run/follow.pid); clusteradm disk attach db; kill -9 $(pgrep -x iscsid)
eventually bash -c '! grep -q @ISCSIADM /proc/net/unix'; clusteradm disk detach db 2>&1`, "iscsid is not running", "db is detached from this host")
}
