package test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestReadOnlyClaims uses write-protected filesystems, and read-only pods of a writable block volume.
func TestReadOnlyClaims(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "losetup", "sg_dd")
	s := newSite(t, 2, "")
	for _, v := range s.filesystems() {
		s.restoreForReaders(v)
	}
	s.readOnlyBlockPod()
	for _, k := range s.nodes {
		k.awaitClean(t)
	}
}

// restoreForReaders restores a snapshot whose only file is in the journal, and reads it on two nodes at once.
func (s *site) restoreForReaders(v *claim) {
	t, one := s.t, s.nodes[0]
	restored := newClaim(v.name+"-restored", v.name)
	restored.capability.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	var err error
	restored.source, err = s.controller.snapshot(v, v.name)
	must(t, errors.Join(err, s.controller.create(restored)))
	one.release(v)
	if v.name == "xfs" {
		wrong := newClaim("wrong-type", "ext4")
		wrong.id, wrong.capability.AccessMode = restored.id, restored.capability.AccessMode
		must(t, one.attach(wrong))
		refused(t, one.stage(wrong), codes.FailedPrecondition)
	}
	for _, k := range s.nodes {
		k.use(restored)
		k.MustRun("grep kept " + restored.file() + "; dmsetup ls | grep replay; ! touch " + restored.target() + "/new")
		k.MustRun("udevadm settle; ! ls -l /dev/disk/by-uuid | grep -E 'dm-|loop|sd'")
	}
	one.replacePlugin()
	one.everyCall(map[string]codes.Code{"expand": codes.FailedPrecondition}, restored)
	if err := one.expand(restored); !strings.Contains(fmt.Sprint(err), "larger ReadWriteOnce claim") {
		t.Errorf("the expansion of a ReadOnlyMany claim has returned %v", err)
	}
	for _, k := range s.nodes {
		k.release(restored)
	}

	v.capability = restored.capability // its journal is empty now
	one.use(v)
	one.MustRun("grep kept " + v.file() + "; ! dmsetup ls | grep replay")
	one.release(v)
}

func (s *site) readOnlyBlockPod() {
	const reader = "/run/kubelet/reader"
	t, k := s.t, s.nodes[0]
	v := newClaim("block", "block")
	must(t, s.controller.create(v))
	k.use(v)
	k.MustRun("echo kept | dd of=" + v.file() + " conv=fsync")
	must(t, errors.Join(k.publish(v, reader, true), k.publish(v, reader, true)))
	k.replacePlugin()
	refused(t, k.publish(v, reader, false), codes.AlreadyExists)
	k.MustRun("! dd if=/dev/zero of=" + reader + " count=8 conv=fsync")
	k.MustRun("! sg_dd if=/dev/zero of=" + reader + " bs=512 count=8 blk_sgio=1")
	k.MustRun("test $(head -n 1 " + reader + ") = kept; test $(losetup | grep -c dm-) = 1")
	// The kubelet keeps the reader's device open, so the kernel keeps its cache.
	k.MustRun("exec 3<" + reader + "; head -n 1 " + reader + "; echo new | dd of=" + v.file() + " conv=fsync\n" +
		"until test $(head -n 1 " + reader + ") = new; do sleep 0.5; done")

	must(t, errors.Join(s.controller.expand(v, 2*v.size), k.expand(v)))
	k.MustRun(fmt.Sprintf("test $(blockdev --getsize64 %s) = %d", reader, 2*v.size))
	must(t, s.controller.expand(v, 3*v.size)) // the kubelet expands nothing on a node with only read-only pods
	k.MustRun(fmt.Sprintf("until test $(blockdev --getsize64 %s) = %d; do sleep 0.5; done", reader, 3*v.size))
	k.MustRun("losetup --find --show --read-only /dev/dm-* >/run/foreign-loop")
	must(t, k.unpublish(v, v.target()))
	k.MustRun("losetup --detach $(cat /run/foreign-loop)") // the plugin has left an administrator's device alone
	refused(t, k.unstage(v), codes.FailedPrecondition)
	must(t, k.unpublish(v, reader))
	k.release(v)
}
