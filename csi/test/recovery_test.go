package test

import (
	"errors"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestNodeRecovery uses volumes whose filesystem or expansion has failed on the node.
func TestNodeRecovery(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "xfs_io")
	s := newSiteWithStorage(t, 1, 3, "")
	s.filesystemCannotGrow()
	s.pathWithOldSize()
	s.failedFilesystem(newClaim("xfs-shutdown", "xfs"), "xfs_io -x -c shutdown $dir")
	s.failedFilesystem(newClaim("ext4-shutdown", "ext4"), "xfs_io -x -c shutdown $dir")
	v := newClaim("ext4-error", "ext4")
	v.capability.GetMount().MountFlags = []string{"errors=remount-ro"}
	s.failedFilesystem(v, recordExt4Error)
	s.nodes[0].awaitClean(t)
}

// recordExt4Error makes the kernel record an error in the node's only ext4 volume.
const recordExt4Error = "echo test | tee /sys/fs/ext4/dm-*/trigger_fs_error"

// filesystemCannotGrow expands an ext4 with a recorded error, which works but cannot grow until it is checked.
func (s *site) filesystemCannotGrow() {
	t, k := s.t, s.nodes[0]
	v := newClaim("small", "ext4")
	must(t, s.controller.create(v))
	k.use(v)
	k.MustRun(recordExt4Error + "; sync")
	must(t, s.controller.expand(v, 2*v.size))
	if err := k.stage(v); err != nil {
		t.Errorf("stage a usable filesystem: %v", err)
	}
	if err := k.expand(v); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("expand: got %v, want FailedPrecondition, after which the kubelet still starts the pod", err)
	}
	k.MustRun("touch " + v.file())
	k.release(v)
	k.use(v)
	k.expectSize(v, 2*v.size)
	k.release(v)
}

// pathWithOldSize grows a multipath device while one of its disks is not in the map. A plugin that is
// killed while it removes a failed path leaves such a disk.
func (s *site) pathWithOldSize() {
	t, k := s.t, s.nodes[0]
	v := newClaim("paths", "block")
	v.parameters["replicas"] = "3"
	must(t, s.controller.create(v))
	k.use(v)
	k.awaitPaths(3)
	k.MustRun("udevadm settle; kill -STOP $(cat /run/plugin.pid)")
	must(t, s.controller.expand(v, 2*v.size))
	k.MustRun(`cd /sys/block/dm-*; old=$(cat size)
multipathd del path $(ls slaves | tail -n 1)
until test $(cat size) -gt $old; do
	echo 1 | tee slaves/*/device/rescan; multipathd resize map $(cat dm/name) || sleep 0.5
done
test $(ls slaves | wc -l) = 2; kill -CONT $(cat /run/plugin.pid)`)
	if _, err := k.Run(`timeout 35 sh -c 'until test $(ls /sys/block/dm-*/slaves | wc -l) = 3; do sleep 0.5; done'`); err != nil {
		t.Errorf("the third path has not returned:\n%s", k.MustRun("grep . /sys/block/sd*/size"))
	}
	k.release(v)
}

// failedFilesystem replaces a pod after a script has made its filesystem fail. The kubelet does not
// unstage a volume while the new pod is waiting for it.
func (s *site) failedFilesystem(v *claim, script string) {
	t, k := s.t, s.nodes[0]
	const second = "/run/kubelet/second"
	must(t, s.controller.create(v))
	k.use(v)
	k.MustRun("dir=" + v.target() + "; echo kept >$dir/old; sync; " + script + "; ! touch $dir/new")
	if err := k.publish(v, second, false); status.Code(err) != codes.Unavailable {
		t.Errorf("%s: publish next to the old pod: got %v, want Unavailable", v.name, err)
	}
	must(t, errors.Join(k.unpublish(v, second), k.unpublish(v, v.target()), k.publish(v, v.target(), false)))
	if out, err := k.Run("cd " + v.target() + " && grep kept old && touch new"); err != nil {
		t.Errorf("%s: the new pod cannot use its volume: %v\n%s", v.name, err, out)
	}
	k.release(v)
}
