package lab

import (
	"crypto/sha256"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// debianScript builds the disk image of a complete Debian system from the packages of the
// distribution that the test runs on.
//
//go:embed debian.sh
var debianScript []byte

// debianImage returns a directory with the Debian disk image, its kernel and its initrd. Building
// them takes minutes, so the directory is cached.
func debianImage(t *testing.T) string {
	t.Helper()
	testproc.Need(t, "mmdebstrap", "mke2fs", "qemu-system-x86_64", "qemu-img")
	testproc.NeedRoot(t, "to install a Debian system")
	dir := fmt.Sprintf("/var/tmp/blockhouse-debian-%x", sha256.Sum256(debianScript))[:40]
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	begin := time.Now()
	tmp, err := testreaper.MkdirTemp("/var/tmp", "blockhouse-debian-new")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(tmp)
	c := exec.CommandContext(t.Context(), "bash", "-s", tmp)
	c.Stdin = strings.NewReader(string(debianScript))
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("make a Debian: %v\n%s", err, out[max(0, len(out)-4000):])
	}
	if err := os.Rename(tmp, dir); err != nil {
		t.Fatal(err)
	}
	t.Logf("made a Debian in %.0f s: %s", time.Since(begin).Seconds(), dir)
	return dir
}

// debianBoot is how long an emulated machine may take from power-on until systemd has started its
// services.
const debianBoot = 8 * time.Minute

// emulatedCPU has the features that Debian's binaries need, but no wide vector instructions. The
// binaries would use those for every string operation, and QEMU emulates them element by element.
const emulatedCPU = "qemu64,-svm,+ssse3,+sse4.1,+sse4.2,+popcnt,+rdrand,+fsgsbase"

// debian powers on a complete Debian system with systemd, a disk that persists across reboots, and
// a link to each bridge, on which its address ends in 11. It behaves like a real machine, except
// that its processor is emulated. up waits until it has booted.
func (l *Lab) debian(t *testing.T, name string, brs ...*testnet.Bridge) (g *Guest, up func()) {
	t.Helper()
	image := debianImage(t)
	disk := filepath.Join(t.TempDir(), name+".qcow2")
	if out, err := exec.Command("qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", image+"/disk",
		disk).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	g = &Guest{lab: l, t: l.t, cfg: Config{Name: name, Timeout: debianBoot}, hello: make(chan struct{}),
		anew: make(chan struct{}, 1), done: make(chan struct{})}
	g.mu.cmds = make(map[int]*Cmd)
	ours, theirs, err := serialLine()
	if err != nil {
		t.Fatal(err)
	}
	defer theirs.Close()
	g.line = ours
	if g.mu.transcript, err = os.Create(filepath.Join(l.Artefacts, name+"-commands.log")); err != nil {
		t.Fatal(err)
	}
	// Raise the priority, because the guest's clock keeps running while it waits for a processor,
	// and its services have timeouts.
	args := []string{"nice", "-n", "-10", "qemu-system-x86_64", "-accel", "tcg", "-cpu", emulatedCPU, "-m", "1024",
		"-smp", "1",
		"-nodefaults", "-display", "none", "-chardev", "socket,id=agent,fd=3", "-serial", "chardev:agent",
		"-serial", "file:" + filepath.Join(l.Artefacts, name+"-console.log"),
		"-kernel", image + "/vmlinuz", "-initrd", image + "/initrd",
		"-append", "root=/dev/vda rw net.ifnames=0 console=ttyS1 quiet panic=1 " +
			"mitigations=off clocksource=tsc tsc=reliable highres=off " + // clocks are slow to emulate
			"cryptomgr.notests modprobe.blacklist=drm,cfg80211,floppy,psmouse,pcspkr,ata_piix,ata_generic,i2c_piix4",
		"-drive", "file=" + disk + ",if=virtio,cache=unsafe",
		"-virtfs", "local,path=" + l.Share + ",mount_tag=lab,security_model=none"}
	for i, br := range brs {
		p := br.Tap()
		g.ports = append(g.ports, p)
		args = append(args, "-netdev", fmt.Sprintf("tap,id=n%d,ifname=%s,script=no,downscript=no", i, p.Dev),
			"-device", fmt.Sprintf("virtio-net-pci,netdev=n%d,mac=%s", i, p.MAC))
	}
	g.proc = l.Net.Hub().Start(testproc.Spec{Name: name, Args: args, ExtraFiles: []*os.File{theirs}})
	g.timer = time.AfterFunc(time.Hour, func() { g.fire(fmt.Errorf("watchdog of %s: an hour is over", name)) })
	go g.read()
	l.t.Cleanup(g.close)
	return g, func() {
		t.Helper()
		select {
		case <-g.hello:
		case <-g.done:
			t.Fatalf("%s ended before it was up: %s", name, l.Artefacts)
		case <-time.After(debianBoot):
			t.Fatalf("%s does not come up: %s", name, l.Artefacts)
		}
	}
}

// units is a script that lists the systemd units for disks.
const units = `ls /etc/systemd/system | grep -e blockhouse -e mount || true
systemctl list-units --all --plain --no-legend 'blockhouse*' 'srv-*' || true`

// TestDebianHost checks that a freshly installed Debian attaches its disk with one command, over
// three paths and two networks. The disk must return after a reboot and after a power cut, the host
// must see no error when the serving node is killed, and a detach must leave nothing behind.
func TestDebianHost(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	begin := time.Now()
	step := func(what string) { t.Logf("%5.1f s  %s", time.Since(begin).Seconds(), what) }
	l := New(t)
	near, far := l.Bridge("10.99.0.254/24"), l.Bridge("10.98.0.254/24")
	web1, up := l.debian(t, "web1", near, far)
	var ports []*testnet.Port
	for i := 1; i <= 3; i++ {
		ports = append(ports, near.Attach(l.Net.Node(fmt.Sprintf("n%d", i)), fmt.Sprintf("10.99.0.%d/24", i)))
	}
	far.Attach(ports[2].Node(), "10.98.0.3/24")
	c := cluster.New(t, 3, cluster.Apart(ports...), cluster.Config("[fence]\nhold_out = \"0s\"\n"))
	conf, err := os.ReadFile(c.Nodes[2].ConfigPath)
	if err != nil {
		t.Fatal(err)
	}
	// Hosts reach n3 over the other network.
	conf = []byte(strings.Replace(string(conf), `iscsi = ["10.99.`, `iscsi = ["10.98.`, 1))
	if err := os.WriteFile(c.Nodes[2].ConfigPath, conf, 0o600); err != nil {
		t.Fatal(err)
	}
	c.Up()
	for _, command := range []string{"volume create db --size 128M --replicas 3",
		"host token create web1 " + filepath.Join(l.Share, "web1.token")} {
		if out, err := c.Leader().Command(t.Context(), "clusteradm "+command); err != nil {
			t.Fatalf("%s: %v\n%s", command, err, out)
		}
	}
	if out, err := exec.Command("cp", filepath.Join(cluster.Bin(t), "clusteradm"), l.Share).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	up()
	h := &host{Guest: web1, t: t}
	// Wait for the boot to finish, because the guest may not have an address yet.
	h.MustRun("cp /lab/clusteradm /usr/sbin/; systemctl is-system-running --wait || true")
	before, unitsBefore := h.MustRun(traces), h.MustRun(units)
	step("a bare host: " + strings.TrimSpace(h.MustRun("uname -r; systemctl is-system-running || true")))
	out := h.MustRun("clusteradm disk attach db --token /lab/web1.token --mount /srv/db --mkfs ext4")
	if !strings.Contains(out, "3 of 3 paths, ext4 (new), mounted on /srv/db") {
		t.Errorf("%s", out)
	}
	step("attached")

	there := func(how, what string) {
		t.Helper()
		h.Start(how)
		if err := h.AwaitReset(debianBoot); err != nil {
			t.Fatal(err)
		}
		out := h.MustRun(`for i in $(seq 300); do grep -q ' /srv/db ' /proc/mounts && break; sleep 1; done
cat /srv/db/file
for i in $(seq 60); do clusteradm disk check >/tmp/said && break; sleep 1; done
cat /tmp/said; systemctl --failed --plain --no-legend`)
		if !strings.HasPrefix(out, what+"\ndb: ok, 3 of 3 paths up\n") || strings.Contains(out, "failed") {
			t.Fatalf("after %s:\n%s\n%s", how, out, h.MustRun("systemctl status 'blockhouse*' 'srv-*' || true\n"+
				"journalctl -b -u blockhouse-disks -u iscsid -u multipathd | tail -n 60"))
		}
		step("there again after " + how)
	}
	h.MustRun("echo one >/srv/db/file") // an orderly reboot loses nothing
	there("systemctl reboot", "one")
	h.MustRun("echo two >/srv/db/file; sync")
	there("echo b >/proc/sysrq-trigger", "two")

	fio := h.Start("fio --name=v --directory=/srv/db --size=16m --rw=randwrite --bs=4k --direct=1 --ioengine=libaio " +
		"--iodepth=8 --fsync=16 --rate_iops=,100 --verify=crc32c --verify_fatal=1 --aux-path=/tmp")
	time.Sleep(15 * time.Second)
	dead := c.Node(inSync(c, 3).Primary)
	dead.Kill()
	step("killed " + dead.Name + ", which served it")
	if out, err := fio.Wait(debianBoot); err != nil || !strings.Contains(out, "err= 0") ||
		!strings.Contains(out, "read: IOPS") { // fio reads back what it wrote
		t.Errorf("fio: %v\n%s", err, out)
	}
	dead.Start()
	h.MustRun("clusteradm disk detach db; rm -rf /etc/blockhouse/host.json")
	h.awaitNoTraces(before)
	if out := h.MustRun(units); out != unitsBefore {
		t.Errorf("detach leaves to systemd:\n%s", out)
	}
	if !t.Failed() {
		t.Log("PROOF a Debian with systemd: attached by one command over 3 paths, there again after a reboot and a " +
			"power cut, no error when its node was killed, and nothing left")
	}
}
