package test

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// kubeletTimeout is how long the kubelet waits for a call.
const kubeletTimeout = 2 * time.Minute

func (k *kubelet) stats(v *claim) error {
	return errOf(k.NodeGetVolumeStats(k.t.Context(), &csi.NodeGetVolumeStatsRequest{VolumeId: v.id, VolumePath: v.target()}))
}

// everyCall makes each node call for claims that a pod uses, and requires a response in time. want has the
// codes of the calls that must fail.
func (k *kubelet) everyCall(want map[string]codes.Code, claims ...*claim) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, v := range claims {
		wg.Go(func() {
			second := v.target() + ".second"
			for _, c := range []struct {
				name string
				call func(*claim) error
			}{
				{"stage", k.stage},
				{"publish", func(v *claim) error { return k.publish(v, second, false) }},
				{"stats", k.stats},
				{"unpublish", func(v *claim) error { return k.unpublish(v, second) }},
				{"expand", k.expand},
			} {
				k.expectCode(v, c.name, c.call, want[c.name])
			}
		})
	}
}

func (k *kubelet) expectCode(v *claim, name string, call func(*claim) error, want codes.Code) {
	began := time.Now()
	err := call(v)
	report := k.t.Logf
	if status.Code(err) != want || time.Since(began) > kubeletTimeout {
		report = k.t.Errorf
	}
	report("%s %s: want %v, got after %v: %v", name, v.name, want, time.Since(began).Round(time.Second), err)
}

// replacePlugin kills the plugin's pod, and waits until its cgroup has lost all threads, as the kubelet does.
func (k *kubelet) replacePlugin() {
	k.t.Helper()
	k.MustRun(`cd /sys/fs/cgroup/pod; cat cgroup.threads >/run/threads; echo 1 >cgroup.kill
while grep -qxFf /run/threads cgroup.threads; do sleep 0.2; done`)
	testwait.Until(k.t, "the plugin responds", patience, func() error {
		return errOf(k.NodeGetInfo(k.t.Context(), &csi.NodeGetInfoRequest{}))
	})
}

// filesystems returns an ext4 and an XFS claim that pods on the first node use.
func (s *site) filesystems() []*claim {
	claims := []*claim{newClaim("ext4", "ext4"), newClaim("xfs", "xfs")}
	for _, v := range claims {
		must(s.t, s.controller.create(v))
		s.nodes[0].use(v)
		s.nodes[0].MustRun("echo kept >" + v.file() + "; sync " + v.file() + " " + v.target())
	}
	return claims
}

// TestFrozenFilesystems makes every node call after a backup has frozen the filesystem and crashed.
func TestFrozenFilesystems(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "fsfreeze")
	s := newSite(t, 1, "")
	k, claims := s.nodes[0], s.filesystems()
	for _, v := range claims {
		k.MustRun("fsfreeze -f " + v.target())
	}
	k.everyCall(map[string]codes.Code{"publish": codes.Unavailable}, claims...)
	for _, v := range claims {
		must(t, errors.Join(k.publish(v, v.target()+".reader", true), k.unpublish(v, v.target()+".reader")))
		must(t, s.controller.expand(v, 2*v.size))
	}
	k.everyCall(map[string]codes.Code{"stage": codes.Unavailable, "publish": codes.Unavailable, "expand": codes.Unavailable},
		claims...)
	k.replacePlugin()

	for _, v := range claims {
		k.MustRun("! fsfreeze -f " + v.target()) // no call has ended the pod's freeze
		must(t, errors.Join(k.unpublish(v, v.target()), k.publish(v, v.target(), false)))
		k.MustRun("echo more >>" + v.file())
		must(t, k.expand(v))
		k.expectSize(v, 2*v.size)

		must(t, k.unpublish(v, v.target()))
		k.MustRun("fsfreeze -f " + v.staging())
		must(t, k.unstage(v))
		k.use(v)

		// Release 0.3.0 left a frozen filesystem without a mount.
		must(t, k.unpublish(v, v.target()))
		k.MustRun(fmt.Sprintf("fsfreeze -f %s; umount %[1]s", v.staging()))
		must(t, k.unstage(v))
	}
	k.awaitClean(t)
}

// TestPathlessFilesystems makes every node call while the node cannot reach the cluster. The node then loses
// its volumes and its host record, and returns.
func TestPathlessFilesystems(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := newSite(t, 1, "")
	s.controller.restart("--host-retention=1s")
	k, claims := s.nodes[0], s.filesystems()
	k.startWriter(claims[0], "pod")
	// The node loses the storage cluster, but the test must still reach its plugin.
	cut := s.Net.Drop(k.Port(0), s.bridge.Hub(), testnet.Traffic{DestinationPort: 3260}, testnet.Traffic{DestinationPort: 7420})
	k.MustRun("while grep -q running /sys/block/sd*/device/state; do sleep 0.5; done")
	k.everyCall(map[string]codes.Code{"stage": codes.Unavailable, "publish": codes.Unavailable, "expand": codes.Unavailable},
		claims...)
	must(t, k.unpublish(claims[1], claims[1].target()))
	k.expectCode(claims[1], "unstage", k.unstage, codes.Unavailable)
	k.replacePlugin()
	k.MustRun("! grep failed /run/writer")
	must(t, count(t, s.cluster, api.PathHosts, 1))

	for _, v := range claims {
		must(t, s.controller.detach(v, k.id))
	}
	testwait.Until(t, "no host remains", patience, func() error { return count(t, s.cluster, api.PathHosts, 0) })
	cut.Heal()
	k.awaitWriter("failed")
	k.stopWriter()
	for _, v := range slices.Backward(claims) {
		k.release(v)
	}
	k.awaitClean(t)
	k.use(claims[0])
	must(t, k.verify(claims[0], "pod", k.acknowledged()))
	k.release(claims[0])
}
