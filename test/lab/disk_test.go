package lab

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// traces is a script that lists everything that an attached disk creates on a host.
const traces = `set +e
ls -d /sys/class/iscsi_session/* /dev/disk/by-id/*mpath* /sys/block/dm-* /srv/* /run/blockhouse-disks 2>/dev/null
find /etc/iscsi/nodes /etc/iscsi/ifaces /var/lib/iscsi /etc/multipath/conf.d /etc/udev/rules.d \
	/etc/blockhouse/disks 2>/dev/null -type f
grep -v '^#' /etc/multipath/wwids 2>/dev/null; grep /srv /proc/mounts; echo done`

// awaitNoTraces waits until the host's output of traces equals before. It polls because udev removes device
// names with a delay.
func (h *host) awaitNoTraces(before string) {
	h.t.Helper()
	out := ""
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
		if out = h.MustRun(traces); out == before {
			return
		}
	}
	h.t.Errorf("detach leaves behind:\n%s\nbefore there was\n%s", out, before)
}

// tokens boots the hosts web1, web2, …. They are not cluster nodes, and have tokens that let them
// attach disks.
func (l *Lab) tokens(t *testing.T, c *cluster.Cluster, br *testnet.Bridge, n int) []*host {
	t.Helper()
	l.nodePrograms(t)
	life := 3*DefaultLifetime + time.Duration(testproc.Count(t, 0))*time.Minute
	hs := l.guests(t, br, 1, n, Config{Modules: multipathModules, Lifetime: life})
	for i, h := range hs {
		name := fmt.Sprintf("web%d", i+1)
		if out, err := c.Leader().Command(t.Context(), "clusteradm host token create "+name+" "+
			filepath.Join(l.Share, name)); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		h.StartInitiator("iqn.1993-08.org.debian:01:" + name)
		h.MustRun("mkdir -p /etc/blockhouse; cp /lab/" + name + " /etc/blockhouse/host.json")
		h.StartMultipath()
	}
	return hs
}

// twoPortals starts a single-node cluster with two portals and the volume db.
func twoPortals(t *testing.T, l *Lab, br *testnet.Bridge) *cluster.Cluster {
	t.Helper()
	c := cluster.New(t, 1, cluster.Within(l.Net.Hub(), br.IP()), slow("10s")).Up()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := api.Post[api.Volume](ctx, c.Leader().API(), api.PathVolumes, api.VolumeCreate{Name: "db",
		Size: 64 << 20}); err != nil {
		t.Fatal(err)
	}
	secondPortal(t, c, br)
	return c
}

func secondPortal(t *testing.T, c *cluster.Cluster, br *testnet.Bridge) {
	t.Helper()
	if _, err := api.Post[api.Portal](t.Context(), c.Leader().API(), api.PathPortals,
		api.PortalAdd{Address: br.IP() + ":3261"}); err != nil {
		t.Fatal(err)
	}
}

const attachDB = "clusteradm disk attach db --mount /srv/db --mkfs ext4"

// TestDiskAttach checks that a freshly installed host attaches a volume with one command, and that
// no other host can mount it meanwhile.
func TestDiskAttach(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid")
	begin := time.Now()
	step := func(what string) { t.Logf("%5.1f s  %s", time.Since(begin).Seconds(), what) }
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	c := twoPortals(t, l, br)
	hs := l.tokens(t, c, br, 2)
	one, two := hs[0], hs[1]
	one.MustRun(vendorMultipathConf)
	before := one.MustRun(traces)
	step("two hosts with a token")

	out := one.MustRun(attachDB)
	if !strings.HasPrefix(out, "/dev/disk/by-id/") ||
		!strings.Contains(out, "2 of 2 paths, ext4 (new), mounted on /srv/db") {
		t.Errorf("%s", out)
	}
	if out, err := two.Run(attachDB); err == nil || !strings.Contains(out, "another host has attached the disk") {
		t.Errorf("a second host: %v: %s", err, out)
	}
	step("attached to one, and refused to the other")
	const second = api.PathPortals + "/-/10.99.0.1:3261"
	if _, err := api.Delete(t.Context(), c.Leader().API(), second); err != nil {
		t.Fatal(err)
	}
	if out, err := one.Run("clusteradm disk check"); err == nil || !strings.Contains(out, "still uses portal 10.99.0.1:3261") {
		t.Errorf("a portal is gone: %v: %s", err, out)
	}
	if out := one.MustRun(attachDB + "; clusteradm disk check"); !strings.Contains(out, "db: ok, 1 of 1 path up") {
		t.Errorf("attached without the portal:\n%s", out)
	}
	secondPortal(t, c, br)
	one.MustRun("fsfreeze --freeze /srv/db; cd /srv/db; ! clusteradm disk detach db")
	one.MustRun("fsfreeze --unfreeze /srv/db; fsfreeze --freeze /srv/db") // the refused detach has not thawed it
	one.MustRun("mkdir /run/b; mount --bind /srv/db /run/b; if clusteradm disk detach db; then exit 1; fi; " +
		"fsfreeze --unfreeze /run/b; fsfreeze --freeze /run/b; umount /run/b")
	one.MustRun("clusteradm disk detach db")
	one.awaitNoTraces(before)
	step("detached while frozen")

	// An earlier cluster has left the record of a shared filesystem with the same name.
	one.MustRun(`mkdir -p /etc/blockhouse/disks; cat >/etc/blockhouse/disks/db.json <<'END'
{"volume":"db","shared":true,"mount":"/srv/old","boot":true,"wwid":"3602424b8829b407f824002cc9b211118",
"target":"iqn.2026-11.io.blockhouse:first.disk.db"}
END`)
	if out := one.MustRun("clusteradm disk attach db; cat /etc/blockhouse/disks/db.json"); strings.Contains(out, "/srv/old") ||
		strings.Contains(out, "shared") {
		t.Errorf("the volume inherits the settings of another volume:\n%s", out)
	}
	one.MustRun("clusteradm disk detach db")
	step("replaced the record of another volume")

	races := testproc.Count(t, 1)
	for n := range races {
		if n%10 == 9 {
			step(fmt.Sprintf("race %d", n+1))
		}
		race(t, n, one, two)
	}
	step("raced")
	if !t.Failed() {
		t.Logf("PROOF %d races of two hosts for one ext4, with kills in half of those after the first: never mounted twice",
			races)
	}
}

// TestDiskMkfs checks that a filesystem is created even after an earlier mkfs was killed, but never
// over existing data.
func TestDiskMkfs(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid")
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	c := twoPortals(t, l, br)
	one := l.tokens(t, c, br, 1)[0]
	before := one.MustRun(traces)
	half := 0
	for n := range 8 { // each iteration adds a disk
		if killMkfs(t, c, one, n) {
			half++
		}
	}
	if half == 0 {
		t.Error("every mkfs had ended before it was killed")
	}
	keepData(t, c, one)
	one.awaitNoTraces(before)
}

// TestDiskAfterReboot checks that a node reattaches its disk after a power loss, and leaves nothing
// behind when it detaches the disk.
func TestDiskAfterReboot(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid")
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	c := twoPortals(t, l, br)
	one := l.hosts(t, c, br, 1, 1, Config{Modules: multipathModules, Lifetime: 3 * DefaultLifetime})[0]
	one.StartMultipath()
	before := one.MustRun(traces)
	one.MustRun(attachDB + "; echo hello >/srv/db/file; sync")
	if out := one.MustRun(attachDB + "; clusteradm disk check"); strings.Contains(out, "new") ||
		!strings.Contains(out, "db: ok, 2 of 2 paths up") {
		t.Errorf("attached again:\n%s", out)
	}
	one.reboots(t, c)
	if out := one.MustRun("clusteradm disk attach --all; cat /srv/db/file"); !strings.Contains(out, "hello") {
		t.Errorf("after a reboot: %s", out)
	}
	one.reboots(t, c) // this time, detach without reattaching first
	one.MustRun("clusteradm disk detach db")
	one.awaitNoTraces(before)
}

// reboots cuts a host's power and starts it again, preserving its files in /etc.
func (h *host) reboots(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	const kept = "/etc/blockhouse /etc/multipath /etc/iscsi /srv"
	h.MustRun("tar c --one-file-system -f /lab/" + h.cfg.Name + ".tar " + kept)
	h.Guest = h.Reboot()
	h.start()
	h.StartMultipath()
	h.MustRun("tar xf /lab/" + h.cfg.Name + ".tar -C /")
	h.online(c)
}

// killMkfs kills disk attach while it creates a filesystem, and checks that the next attempt
// succeeds. It reports whether that attempt had to create the filesystem.
func killMkfs(t *testing.T, c *cluster.Cluster, h *host, n int) (made bool) {
	t.Helper()
	volume := fmt.Sprintf("mk%d", n)
	if _, err := api.Post[api.Volume](t.Context(), c.Leader().API(), api.PathVolumes, api.VolumeCreate{Name: volume,
		Size: 256 << 20}); err != nil {
		t.Fatal(err)
	}
	// A pipe signals the start of mkfs, because polling for the process would be too slow.
	out := h.MustRun(fmt.Sprintf(`a="clusteradm disk attach %[1]s --mount /srv/%[1]s --mkfs ext4"
mkdir -p /tmp/first; rm -f /tmp/begins; mkfifo /tmp/begins; exec 9<>/tmp/begins
printf '#!/bin/sh\necho >/tmp/begins\nexec /sbin/mkfs.ext4 "$@"\n' >/tmp/first/mkfs.ext4; chmod +x /tmp/first/mkfs.ext4
PATH=/tmp/first:$PATH $a >/dev/null 2>&1 & p=$!
read -t 120 -u 9
read -t 0.%03[2]d -u 9 || true
if kill -9 $p; then wait $p || true; else wait $p; fi # a command that has already ended must have succeeded
! pgrep -x mkfs.ext4 || echo "mkfs lives on"
$a
touch /srv/%[1]s/file; clusteradm disk detach %[1]s`, volume, 1+n*40))
	if !strings.Contains(out, "ext4") || !strings.Contains(out, "mounted on /srv/"+volume) ||
		strings.Contains(out, "lives on") {
		t.Errorf("killed %d ms after mkfs had begun:\n%s", n*40, out)
	}
	return strings.Contains(out, "ext4 (new)")
}

// keepData checks that a few bytes of data in the middle of a large disk are detected and prevent
// mkfs.
func keepData(t *testing.T, c *cluster.Cluster, h *host) {
	t.Helper()
	if _, err := api.Post[api.Volume](t.Context(), c.Leader().API(), api.PathVolumes, api.VolumeCreate{Name: "large",
		Size: 8 << 30}); err != nil {
		t.Fatal(err)
	}
	out := h.MustRun(`a="clusteradm disk attach large"
d=$($a 2>/dev/null)
echo precious | dd of=$d bs=4096 seek=1234567 conv=fsync 2>/dev/null
! $a --mkfs ext4 2>&1
dd if=$d bs=4096 skip=1234567 count=1 2>/dev/null | head -n 1
clusteradm disk detach large`)
	if !strings.Contains(out, "the disk contains data") || !strings.Contains(out, "\nprecious\n") {
		t.Errorf("a filesystem over data:\n%s", out)
	}
}

// race makes two hosts attach one volume concurrently, and may kill one host's command at a random
// time.
func race(t *testing.T, n int, hs ...*host) {
	t.Helper()
	victim, after := rand.IntN(2*len(hs)), rand.Float64()*8 // half of the races have no victim
	if n == 0 {
		victim = len(hs) // the first race has no victim either
	}
	var cmds []*Cmd
	for i, h := range hs {
		script := "clusteradm disk attach db --mount /srv/db & p=$!\n"
		if i == victim { // child processes of the command may keep running briefly
			script += fmt.Sprintf("sleep %.2f; kill -9 $p; sleep 1\n", after)
		}
		cmds = append(cmds, h.Start("set +e\n"+script+"wait $p; grep -q ' /srv/db ' /proc/mounts && echo MOUNTED; true"))
	}
	var on, said []string
	for i, cmd := range cmds {
		out, err := cmd.Wait(DefaultTimeout)
		if err != nil {
			t.Fatalf("race %d: %v: %s", n, err, out)
		}
		said = append(said, out)
		if strings.Contains(out, "MOUNTED") {
			on = append(on, hs[i].cfg.Name)
		}
	}
	if len(on) > 1 || len(on) == 0 && victim >= len(hs) {
		t.Fatalf("race %d: mounted on %v (killed: %d after %.2f s):\n%s", n, on, victim, after,
			strings.Join(said, "\n"))
	}
	back := map[*host]*Cmd{} // a refused host has nothing to detach
	for i, h := range hs {
		if i == victim || strings.Contains(said[i], "MOUNTED") {
			back[h] = h.Start("clusteradm disk detach db || true; grep /srv/db /proc/mounts || true")
		}
	}
	for h, cmd := range back {
		if out, err := cmd.Wait(DefaultTimeout); err != nil || strings.Contains(out, "/srv/db ext4") {
			t.Fatalf("race %d: %s still has it: %v: %s", n, h.cfg.Name, err, out)
		}
	}
}
