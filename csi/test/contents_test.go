package test

import (
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestClaimContents checks that a node leaves the contents of claims to their users.
func TestClaimContents(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "lvm", "losetup", "sfdisk", "debugfs")
	s := newSite(t, 1, "")
	// The plugin must be able to start its tools after another program has removed their cgroup.
	s.nodes[0].MustRun(`cd /sys/fs/cgroup; until rmdir blockhouse-csi; do sleep 0.2; done
until test -d blockhouse-csi; do sleep 0.2; done`)
	s.hiddenContents("lvm", `l=$(losetup -f --show /run/image); vgcreate -q vm $l; lvcreate -q -an -Zn -L 8M -n root vm
SYSTEMD_IGNORE_CHROOT=1 udevadm settle; udevadm info $l | grep LVM2_member; vgchange -an vm; losetup -d $l; rm -f /run/lvm/*_online/*`)
	s.hiddenContents("label", "mkfs.ext4 -q -L boot /run/image")
	s.hiddenContents("partitions", `printf 'label: gpt\nstart=2048, name=boot\n' | sfdisk -q /run/image
mkfs.ext4 -q -F -L boot -E offset=1048576 /run/image 8M`)
	s.namedHolder()
	s.wholeFilesystem()
	s.nodes[0].awaitClean(t)
	s.missingPackages()
}

// interpreted lists what udev and LVM have derived from the contents of the claims' devices.
const interpreted = `SYSTEMD_IGNORE_CHROOT=1 udevadm settle; set +e
for device in /dev/sd* /dev/dm-* $(losetup -nO NAME); do udevadm info $device; done |
	grep -E 'ID_FS_(TYPE|LABEL)=.|by-(label|uuid|partlabel|partuuid)/|lvm-pv' | grep -v ID_FS_TYPE=blockhouse_claim
ls /run/lvm/pvs_online 2>/dev/null; true`

// removeHideRule leaves a claim with the label boot as release 0.3.0 has staged it.
const removeHideRule = `rm /run/udev/rules.d/61-blockhouse-hide.rules; SYSTEMD_IGNORE_CHROOT=1 udevadm control --reload
until test -e /dev/disk/by-label/boot; do echo change | tee /sys/block/dm-*/uevent; sleep 1; done`

// hiddenContents copies the result of a script onto a block claim, and attaches the claim again with the
// loop devices that the kubelet creates for a writing and a reading pod.
func (s *site) hiddenContents(name, script string) {
	const reader = "/run/kubelet/reader"
	t, k := s.t, s.nodes[0]
	v := newClaim(name, "block")
	must(t, s.controller.create(v))
	k.use(v)
	k.MustRun("rm -f /run/image; truncate -s 32M /run/image\n" + script + "\ndd if=/run/image of=" + v.file() +
		" bs=1M conv=sparse,fsync")
	k.release(v)
	k.use(v)
	must(t, k.publish(v, reader, true))
	k.MustRun("losetup -f " + v.file() + "; losetup -f " + reader + "; blkid -p " + reader + " | grep TYPE")
	if out := k.MustRun(interpreted); out != "" {
		t.Errorf("%s: the node has interpreted the claim:\n%s", name, out)
	}
	k.MustRun("udevadm info /dev/dm-* | grep ID_FS_TYPE=blockhouse_claim") // bcache probes a device without a type
	if name == "label" {
		k.MustRun(removeHideRule)
		k.replacePlugin()
		if out, err := k.Run(`timeout 30 sh -c 'while test -e /dev/disk/by-label/boot; do sleep 0.2; done' ||
{ udevadm info /dev/disk/by-label/boot; losetup; false; }`); err != nil {
			t.Errorf("the new plugin has not removed the link of a staged claim: %v\n%s", err, out)
		}
	}
	k.MustRun("losetup -d $(losetup | awk '/kubelet/ {print $1}')")
	must(t, k.unpublish(v, reader))
	k.release(v)
}

// namedHolder unstages a claim on which an administrator has created a device.
func (s *site) namedHolder() {
	t, k := s.t, s.nodes[0]
	v := newClaim("held", "block")
	must(t, s.controller.create(v))
	k.use(v)
	k.MustRun(`dmsetup create guest-root --table "0 8 linear $(cat /sys/block/dm-*/dev) 0"`)
	must(t, k.unpublish(v, v.target()))
	if err := k.unstage(v); err == nil || !strings.Contains(err.Error(), "/dev/mapper/guest-root") {
		t.Errorf("the error does not name the holder: %v", err)
	}
	k.MustRun("dmsetup remove --retry guest-root")
	k.release(v)
}

// wholeFilesystem checks the reserved blocks and the trimming of ext4, and a feature that e2fsck does not know.
func (s *site) wholeFilesystem() {
	t, k := s.t, s.nodes[0]
	v := newClaim("whole", "ext4")
	must(t, s.controller.create(v))
	k.use(v)
	k.MustRun(`tune2fs -l /dev/dm-* | grep -x 'Reserved block count: *0'; ! grep stripe= /proc/mounts`)
	const onDisk = "dd if=$(echo /dev/dm-*) iflag=direct bs=1M status=none | grep -ac deleted-text"
	k.MustRun("cd " + v.target() + "; head -c 8M < <(yes deleted-text) >big; sync; rm big; sync; " + onDisk)
	k.MustRun("echo --trim-interval=2s >/run/plugin.flags")
	k.replacePlugin()
	k.MustRun("while " + onDisk + "; do sleep 1; done; echo kept >" + v.file())
	k.release(v)

	raw := newClaim("raw", "block")
	raw.id = v.id
	k.use(raw)
	k.MustRun("debugfs -w -R 'feature FEATURE_C20' " + raw.file() + "; ! e2fsck -n " + raw.file())
	k.release(raw)
	k.use(v)
	k.MustRun("grep kept " + v.file())
	k.release(v)
}

// missingPackages starts the plugin on a node without multipath-tools.
func (s *site) missingPackages() {
	t, k := s.t, s.nodes[0]
	k.MustRun(`mv $(command -v multipathd) /run/`)
	k.replacePlugin()
	must(t, errOf(k.NodeGetInfo(t.Context(), &csi.NodeGetInfoRequest{})))
	v := newClaim("unusable", "ext4")
	must(t, s.controller.create(v))
	must(t, k.attach(v))
	if err := k.stage(v); err == nil || !strings.Contains(err.Error(), "apt install multipath-tools") {
		t.Errorf("the error does not name the package: %v", err)
	}
}
