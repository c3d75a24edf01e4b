package test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// TestData checks the contents of volumes, which csi-sanity never reads.
func TestData(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := newSite(t, 2, "")
	s.shareBlockVolume()
	s.neverFormatData()
	s.growReadOnly()
	s.repairAttachment()
	for _, kind := range []string{"ext4", "xfs", "block"} {
		s.growAndClone(kind)
	}
	for _, k := range s.nodes {
		k.awaitClean(t)
	}
}

// expectSize requires that a pod sees nearly the given size.
func (k *kubelet) expectSize(v *claim, want int64) {
	k.t.Helper()
	r, err := k.NodeGetVolumeStats(k.t.Context(), &csi.NodeGetVolumeStatsRequest{VolumeId: v.id, VolumePath: v.target()})
	must(k.t, err)
	if got := r.Usage[0].Total; got > want || got < want*3/4 {
		k.t.Fatalf("%s has %d bytes, want nearly %d", v.name, got, want)
	}
}

// growAndClone restarts the plugin and grows a volume under a writer. It then mounts a larger
// restored snapshot and a clone next to their source.
func (s *site) growAndClone(kind string) {
	t, k := s.t, s.nodes[0]
	v, restored, copied := newClaim(kind, kind), newClaim(kind+"-restored", kind), newClaim(kind+"-copied", kind)
	must(t, s.controller.create(v))
	k.use(v)
	k.startWriter(v, "before")
	k.MustRun("kill -9 $(cat /run/plugin.pid)")
	must(t, s.controller.expand(v, 2*v.size))
	testwait.Until(t, "the volume is expanded", patience, func() error { return k.expand(v) })
	k.expectSize(v, 2*v.size)
	written := k.acknowledged()
	snapshot, err := s.controller.snapshot(v, kind)
	must(t, err)
	k.MustRun("! grep failed /run/writer")
	k.stopWriter()
	k.startWriter(v, "after")
	k.stopWriter()

	restored.source, copied.source, copied.size = snapshot, v.asSource(), 2*v.size
	refused(t, s.controller.create(restored), codes.OutOfRange)
	restored.size = 4 * v.size
	must(t, errors.Join(s.controller.create(restored), s.controller.create(copied)))
	k.use(restored)
	k.use(copied)
	k.expectSize(restored, restored.size)
	must(t, errors.Join(k.verify(restored, "before", written), k.verify(copied, "after", k.acknowledged())))
	k.checkReadOnlyPod(v)
	for _, each := range []*claim{v, restored, copied} {
		k.release(each)
	}
	must(t, s.controller.delete(v))
}

func (k *kubelet) checkReadOnlyPod(v *claim) {
	const path = "/run/kubelet/reader"
	must(k.t, k.publish(v, path, true))
	file := path + strings.TrimPrefix(v.file(), v.target())
	k.MustRun("labcsi read " + file + " | grep after; ! dd if=/dev/zero of=" + file + " count=8 conv=notrunc,fsync")
	refused(k.t, k.publish(v, path, false), codes.AlreadyExists)
	must(k.t, k.unpublish(v, path))
}

// shareBlockVolume uses a volume as a live migration does, and then as ReadOnlyMany.
func (s *site) shareBlockVolume() {
	t, one, two := s.t, s.nodes[0], s.nodes[1]
	v := newClaim("vm", "block")
	v.capability.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	must(t, s.controller.create(v))
	one.use(v)
	one.startWriter(v, "source")
	two.use(v)
	one.awaitWriter(fmt.Sprint("written ", one.acknowledged()+8))
	one.stopWriter()
	must(t, two.verify(v, "source", one.acknowledged()))
	two.startWriter(v, "destination")
	one.release(v)
	two.awaitWriter(fmt.Sprint("written ", two.acknowledged()+8))
	two.stopWriter()
	two.release(v)

	v.capability.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	for _, k := range s.nodes {
		k.use(v)
		defer k.release(v)
		k.MustRun("! dd if=/dev/zero of=" + v.file() + " count=8 conv=fsync")
		must(t, k.verify(v, "destination", two.acknowledged()))
	}
}

// neverFormatData requests a filesystem on a volume with data that blkid does not recognize, first
// while every read fails.
func (s *site) neverFormatData() {
	t, k := s.t, s.nodes[0]
	raw, formatted := newClaim("raw", "block"), newClaim("raw", "ext4")
	must(t, errors.Join(s.controller.create(raw), s.controller.create(formatted)))
	k.use(raw)
	k.startWriter(raw, "database")
	k.stopWriter()
	k.release(raw)

	must(t, k.attach(formatted))
	// When the plugin probes the device, it becomes one that fails all I/O. mkfs leaves a marker.
	k.MustRun(`cat >/tmp/wrappers/blkid <<'END'
#!/bin/sh
map=$(cat /sys/block/dm-*/dm/name)
dmsetup message $map 0 fail_if_no_path; multipathd disablequeueing maps >/dev/null
for disk in /sys/block/sd*; do echo offline >$disk/device/state; done
exec /sbin/blkid "$@"
END
printf '#!/bin/sh\ntouch /run/formatted\n' >/tmp/wrappers/mkfs.ext4; chmod +x /tmp/wrappers/*`)
	err := k.stage(formatted)
	if err == nil || !strings.Contains(err.Error(), syscall.EIO.Error()) {
		t.Fatalf("got %v, want a read error", err)
	}
	t.Log(err)
	k.MustRun("rm /tmp/wrappers/*; test ! -e /run/formatted")
	must(t, k.unstage(formatted))
	refused(t, k.stage(formatted), codes.FailedPrecondition)
	k.use(raw)
	must(t, k.verify(raw, "database", k.acknowledged()))
	k.release(raw)
}

// repairAttachment attaches a volume again after an operator has detached it, as the attacher does. The
// old pod must not resume, and its replacement must work without another staging call.
func (s *site) repairAttachment() {
	t, k := s.t, s.nodes[0]
	v := newClaim("repaired", "ext4")
	must(t, s.controller.create(v))
	k.use(v)
	k.startWriter(v, "old")
	s.controller.expectNodes(v, k.id)
	administer(t, s.cluster, "disk detach k8s.repaired --host k8s."+k.Name()+" --yes")
	s.controller.expectNodes(v)
	must(t, k.attach(v))
	s.controller.expectNodes(v, k.id)
	k.awaitWriter("failed")
	k.stopWriter()
	must(t, errors.Join(k.unpublish(v, v.target()), k.publish(v, v.target(), false)))
	must(t, k.verify(v, "old", k.acknowledged()))
	k.startWriter(v, "new")
	k.stopWriter()
	k.release(v)
}

// growReadOnly grows a volume whose filesystem is read-only, and then whose pod alone is read-only.
func (s *site) growReadOnly() {
	t, k := s.t, s.nodes[0]
	v := newClaim("readonly", "ext4")
	v.capability.GetMount().MountFlags = []string{"ro"}
	must(t, s.controller.create(v))
	k.use(v)
	must(t, s.controller.expand(v, 2*v.size))
	refused(t, k.expand(v), codes.FailedPrecondition)
	k.release(v)

	v.capability.GetMount().MountFlags = nil
	must(t, errors.Join(k.attach(v), k.stage(v), k.publish(v, v.target(), true)))
	must(t, errors.Join(s.controller.expand(v, 4*v.size), k.expand(v)))
	k.expectSize(v, 4*v.size)
	k.release(v)
}
