package lab

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// powerCycle cuts the power of a host that is not a node, and starts it again with the same files
// in /etc. open-iscsi then makes its automatic logins.
func (h *host) powerCycle() {
	h.t.Helper()
	h.MustRun("tar c --one-file-system -f /lab/kept.tar /etc/blockhouse /etc/multipath /etc/iscsi /srv")
	h.Guest = h.Reboot()
	h.StartMultipath()
	h.MustRun("tar xf /lab/kept.tar -C /; multipathd reconfigure")
	h.StartISCSID()
	h.MustRun("iscsiadm -m node --loginall=automatic")
}

// A host that has attached a disk with release 0.4.0 keeps that disk and its other array through
// the upgrade and a reboot. Neither disk attach nor its script changes the discovery of that array.
func TestDiskBesideAnotherArray(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "tgtd", "tgtadm", "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4")
	const (
		own      = "iqn.1993-08.org.debian:01:web1"
		byName   = "iqn.2020-01.com.example:byname"
		open     = "iqn.2020-01.com.example:storage.disk.open"
		discover = "iscsiadm 2>/dev/null -m discovery -t st -p 10.99.0.200" // its warnings name targets too
		// A new discovery would replace the record that release 0.4.0 has bound to its iface record.
		probe = discover + " -o nonpersistent"
		names = `for s in /sys/class/iscsi_session/*; do echo "$(<$s/targetname) as $(<$s/initiatorname)"; done | sort`
	)
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	c := twoPortals(t, l, br)
	startTgtd(t, l, br, "10.99.0.200/24").adm(
		"--op new --mode target --tid 1 -T "+byName, "--op bind --mode target --tid 1 --initiator-name "+own,
		"--op new --mode target --tid 2 -T "+open, "--op bind --mode target --tid 2 -I ALL")
	old := filepath.Join(release.Find(t, "0.4.0").Bin(t), "clusteradm")
	if out, err := exec.Command("cp", old, filepath.Join(l.Share, "old")).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	h := l.tokens(t, c, br, 1)[0]
	h.MustRun(discover + "; iscsiadm -m node -T " + byName + " -l")

	h.MustRun("/lab/old disk attach db --mount /srv/db --mkfs ext4; echo hello >/srv/db/file; sync")
	if out := h.MustRun(discover); strings.Contains(out, byName) {
		t.Fatalf("release 0.4.0 does not change the discovery:\n%s", out)
	}
	h.MustRun("iscsiadm -m node -o update -n node.startup -v automatic -p 10.99.0.200; iscsiadm -m node -T " + open + " -l")
	before := h.MustRun(names)

	h.MustRun("clusteradm disk update-units")
	h.prints(probe, byName)
	// Proxmox VE and Debian's shutdown script address sessions by their numbers.
	h.MustRun(`for s in /sys/class/iscsi_session/*; do iscsiadm -m session -r ${s##*session} --rescan; done
iscsiadm -m session -P 3; iscsiadm -m iface`)
	h.prints("clusteradm disk check", "db: ok, 2 of 2 paths up")

	h.powerCycle()
	h.prints("clusteradm disk attach --all; cat /srv/db/file", "2 of 2 paths", "hello")
	if after := h.MustRun(names); after != before {
		t.Errorf("the sessions after the upgrade and a reboot are\n%swant\n%s", after, before)
	}
	h.prints(probe, byName)

	// The disk of a script and the other array outlast the last disk of clusteradm.
	mustAdminister(t, c, "volume create logs --size 16M")
	script := mustAdminister(t, c, "disk attach logs --print web1")
	if err := os.WriteFile(filepath.Join(l.Share, "attach"), []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	h.prints("sh /lab/attach; "+probe, byName)
	h.prints("clusteradm disk detach db; ls /etc/multipath/conf.d; iscsiadm -m node", "blockhouse-disks.conf",
		"disk.logs", open)
	h.MustRun("clusteradm disk attach logs; clusteradm disk detach logs")
	h.prints("iscsiadm -m node -T "+open+" -u; iscsiadm -m node -T "+open+" -l; "+probe, byName)
}
