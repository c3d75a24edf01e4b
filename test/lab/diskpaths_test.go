package lab

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestDiskPaths attaches a volume through the three nodes that have its replicas, and kills the
// primary while fio writes and verifies. It then goes through the rest of a disk's lifecycle.
func TestDiskPaths(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "mkfs.xfs")
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid", "fio")
	begin := time.Now()
	step := func(what string) { t.Logf("%5.1f s  %s", time.Since(begin).Seconds(), what) }
	l := New(t)
	br := l.Bridge("10.99.0.254/24")
	c := cluster.New(t, 3, l.apart(br, 3), cluster.Config("[fence]\nhold_out = \"0s\"\n")).Up()
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	node := func(command string) {
		t.Helper()
		if out, err := c.Leader().Command(ctx, command); err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
	}
	node("clusteradm volume create db --size 64M --replicas 3")
	node("clusteradm host token create web1 " + filepath.Join(l.Share, "web1.token"))
	l.nodePrograms(t)
	h := l.guests(t, br, 1, 1, Config{Modules: multipathModules, Lifetime: 4 * DefaultLifetime})[0]
	h.StartInitiator("iqn.1993-08.org.debian:01:web1")
	// Simulate an administrator's settings for other storage, including a secret that targets must
	// present for mutual CHAP.
	h.MustRun(`cat >>/etc/iscsi/iscsid.conf <<'X'
node.session.auth.username_in = other
node.session.auth.password_in = another-secret
node.session.nr_sessions = 2
node.session.scan = manual
X`)
	h.StartMultipath()
	before := h.MustRun(traces)
	inSync(c, 3)
	step("a volume with three replicas, and a host with a token")

	// The mount point's path contains a symbolic link, but the kernel reports the resolved path.
	const attach = "clusteradm disk attach db --mount /srv/link/db --mkfs ext4"
	out := h.MustRun("mkdir -p /tmp/data; ln -s /tmp/data /srv/link; " + attach + " --token /lab/web1.token")
	if !strings.Contains(out, "3 of 3 paths, ext4 (new), mounted on /tmp/data/db") {
		t.Errorf("%s", out)
	}
	dev, _, _ := strings.Cut(out, "\n")
	if out := h.MustRun(attach + "; clusteradm disk check"); !strings.Contains(out, "db: ok, 3 of 3 paths up") {
		t.Errorf("attached again:\n%s", out)
	}
	step("attached")
	if out, err := h.Run("multipathd disablequeueing maps; clusteradm disk check"); err == nil ||
		!strings.Contains(out, "applications get I/O errors") {
		t.Errorf("I/O does not wait for a path: %v\n%s", err, out)
	}
	// A power cut may leave open-iscsi's records empty.
	if out := h.MustRun(`s=(/sys/class/iscsi_session/session*); iscsiadm -m session -r ${s##*session} -u
for f in $(find /etc/iscsi /var/lib/iscsi -path "*/nodes/*" -type f 2>/dev/null); do : >$f; done
` + attach + "; clusteradm disk check"); !strings.Contains(out, "db: ok, 3 of 3 paths up") {
		t.Errorf("attached with empty records:\n%s", out)
	}
	step("repaired")

	fio := h.Start("fio --name=v --directory=/tmp/data/db --size=16m --rw=randwrite --bs=4k --direct=1 " +
		"--ioengine=libaio --iodepth=8 --fsync=16 --rate_iops=250 --verify=crc32c --verify_fatal=1 --aux-path=/tmp")
	time.Sleep(5 * time.Second)
	dead := c.Node(inSync(c, 3).Primary)
	dead.Kill()
	step("killed " + dead.Name + ", which served it")
	if out, err := fio.Wait(3 * time.Minute); err != nil || !strings.Contains(out, "err= 0") ||
		!strings.Contains(out, "read: IOPS") {
		t.Fatalf("fio: %v\n%s\n%s", err, out, h.Console())
	}
	if out, err := h.Run("clusteradm disk check"); err == nil || !strings.Contains(out, "2 of 3 paths up") ||
		!strings.Contains(out, "no path through "+dead.Name) {
		t.Errorf("with a dead node: %v\n%s", err, out)
	}
	dead.Start()
	step("nothing is lost, and no error was seen")

	// While ext4 is mounted, the disk must not be shared or mounted elsewhere, regardless of the
	// options.
	if out, err := h.Run("clusteradm disk attach db --shared"); err == nil || !strings.Contains(out, "contains ext4") {
		t.Errorf("a mounted ext4 becomes a shared disk: %v\n%s", err, out)
	}
	if out, err := h.Run("clusteradm disk attach db --mount /srv/other"); err == nil ||
		!strings.Contains(out, "is mounted on /tmp/data/db") {
		t.Errorf("mounted twice: %v\n%s", err, out)
	}
	inSync(c, 3)
	node("clusteradm volume resize db --size 96M")
	if out, err := h.Run("clusteradm disk check"); err == nil || !strings.Contains(out, "the volume has grown") {
		t.Errorf("after it has grown: %v\n%s", err, out)
	}
	out = h.MustRun(attach + "; clusteradm disk check; blockdev --getsize64 " + dev)
	if !strings.Contains(out, "db: ok, 3 of 3") || !strings.Contains(out, "100663296") {
		t.Errorf("attached after it has grown:\n%s", out)
	}
	step("grown")

	// A process has a file on the disk open.
	hold := h.Start("cd /tmp/data/db; exec 9>held; touch /tmp/holds; while [ ! -e /tmp/go ]; do sleep 0.2; done")
	h.MustRun("until [ -e /tmp/holds ]; do sleep 0.1; done")
	if out, err := h.Run("clusteradm disk detach db"); err == nil || !strings.Contains(out, "fuser -vm /tmp/data/db") {
		t.Errorf("detached under a program: %v\n%s", err, out)
	}
	if out, err := h.Run("clusteradm disk detach db --force"); err == nil ||
		!strings.Contains(out, "db is detached, but processes") {
		t.Errorf("detached by force: %v\n%s", err, out)
	}
	h.MustRun("touch /tmp/go")
	if out, err := hold.Wait(time.Minute); err != nil {
		t.Errorf("%v: %s", err, out)
	}
	h.MustRun("clusteradm disk detach db --force; rm /srv/link")
	h.awaitNoTraces(before)
	step("detached by force")

	if out, err := h.Run("clusteradm disk attach db --shared --mount /srv/db"); err == nil ||
		!strings.Contains(out, "contains ext4") {
		t.Errorf("ext4 is mounted from a shared disk: %v\n%s", err, out)
	}
	out = h.MustRun("clusteradm disk attach db --shared; clusteradm disk check; clusteradm disk detach db")
	if !strings.Contains(out, "db: ok") {
		t.Errorf("shared:\n%s", out)
	}
	h.awaitNoTraces(before)
	step("shared, and detached")

	node("clusteradm volume create logs --size 320M")
	xfs := h.MustRun(`a="clusteradm disk attach logs --mount /srv/logs"; d="clusteradm disk detach logs"
$a --mkfs xfs; cp /bin/bash /srv/logs/; $d; $a --mkfs xfs; cmp /bin/bash /srv/logs/bash; $d`)
	if strings.Count(xfs, "xfs (new)") != 1 || strings.Count(xfs, "mounted on /srv/logs") != 2 {
		t.Errorf("xfs:\n%s", xfs)
	}
	step("xfs")

	h.MustRun("clusteradm disk attach db --mount /srv/db; echo new >/srv/db/new")
	for _, n := range c.Nodes {
		n.Kill()
	}
	h.MustRun("while grep -q LOGGED_IN /sys/class/iscsi_session/*/state; do sleep 0.2; done")
	if out, err := h.Run("clusteradm disk detach db"); err == nil || !strings.Contains(out, "no path to the disk is up") {
		t.Errorf("detached without a path: %v\n%s", err, out)
	}
	if out, err := h.Run("clusteradm disk detach db --force"); err == nil { // no node can be notified
		t.Errorf("detached without a cluster: %s", out)
	}
	if out := h.MustRun("set +e; grep /srv/db /proc/mounts; ls /sys/block | grep dm-; true"); out != "" {
		t.Errorf("detached by force without a path: left are\n%s", out)
	}
	step("every node is dead, and the host is rid of its disk")
}
