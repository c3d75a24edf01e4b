package test

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

// createSlices creates the slices of the pods without the dependency that would stop them at a shutdown.
const createSlices = `for slice in kubepods kubepods-besteffort; do
	printf '[Unit]\nDefaultDependencies=no\n' >/run/systemd/system/$slice.slice
done
systemctl start kubepods-besteffort.slice`

// runPod starts a container as containerd and runc do: with its own copies of the mounts, in a scope
// that a shutdown does not stop. When it is terminated, it writes to its volume without a sync.
const runPod = `rm -f /run/ready
systemd-run --scope --slice kubepods-besteffort.slice -p DefaultDependencies=no unshare -m sh -c '
	trap "sleep 2; echo last words 1<>$0; exit" TERM; touch /run/ready; sleep 9999 & wait' %s >/dev/null 2>&1 &
until test -e /run/ready; do kill -0 $!; sleep 0.2; done`

// uncleanShutdown matches the console messages of a disk that was disconnected too early or too late.
var uncleanShutdown = regexp.MustCompile(`.*(I/O error, dev (dm-|sd)|lost \w+ page write|ping timeout|ordering cycle|` +
	`\(dm-\d+\): (recovery complete|Starting recovery)|blockhouse-disks-shutdown.service: Failed).*`)

// TestRebootWithoutDrain reboots a node with systemd while pods use their volumes.
func TestRebootWithoutDrain(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "systemctl", "losetup")
	s := newSite(t, 0, "")
	root := filepath.Join(s.Share, "root.disk")
	must(t, exec.Command("mkfs.ext4", "-q", root, "1G").Run())
	g := s.Boot(lab.Config{Name: "worker", Systemd: true, MemMB: 1024, Disks: []string{root}, Timeout: patience,
		Links: []lab.Link{{Bridge: s.bridge, CIDR: guestAddress(0) + "/24"}}})[0]
	g.MustRun(createSlices)
	k := s.startPlugin(g, 0, "")
	claims := []*claim{newClaim("block", "block"), newClaim("ext4", "ext4"), newClaim("xfs", "xfs")}
	for _, v := range claims {
		must(t, s.controller.create(v))
		k.use(v)
		k.MustRun(fmt.Sprintf(runPod, v.file()))
	}
	k.MustRun("modprobe loop; losetup -f " + claims[0].target()) // the kubelet keeps a block volume open in this way
	k.MustRun("! systemctl restart blockhouse-disks-shutdown")   // that would stop all pods

	g.Start("systemctl reboot")
	must(t, g.AwaitReset(patience))

	rebooted := s.startPlugin(g, 0, "")
	rebooted.clean, rebooted.attachments = k.clean, k.attachments
	rebooted.awaitClean(t)
	for _, v := range claims {
		must(t, errors.Join(rebooted.stage(v), rebooted.publish(v, v.target(), false)))
		if got := rebooted.MustRun("head -c 10 " + v.file()); got != "last words" {
			t.Errorf("%s has %q instead of the pod's last write", v.name, got)
		}
	}
	if line := uncleanShutdown.FindString(g.Console()); line != "" {
		t.Errorf("the shutdown was not clean: %s", line)
	}
}
