package test

import (
	"errors"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestKubeletRequests makes requests that the kubelet sends and csi-sanity does not.
func TestKubeletRequests(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	s := newSite(t, 1, "")
	s.firstAccessMode()
	s.bothVolumeModes()
}

// firstAccessMode uses a claim with the access modes ReadOnlyMany and ReadWriteMany. The attacher sends
// the mode that allows the most, but the kubelet sends the first.
func (s *site) firstAccessMode() {
	t, k := s.t, s.nodes[0]
	v := newClaim("modes", "block")
	v.capability.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	must(t, errors.Join(s.controller.create(v), k.attach(v)))
	v.capability.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	if err := errors.Join(k.stage(v), k.publish(v, v.target(), false)); err != nil {
		t.Errorf("a pod cannot use the claim: %v", err)
	}
	k.release(v)
}

// bothVolumeModes requests the device of a mounted filesystem, as a second PersistentVolume with the
// same volumeHandle does.
func (s *site) bothVolumeModes() {
	t, k := s.t, s.nodes[0]
	v, raw := newClaim("mounted", "ext4"), newClaim("repair", "block")
	must(t, s.controller.create(v))
	k.use(v)
	raw.id, k.attachments[raw] = v.id, k.attachments[v]
	if err := k.publish(raw, raw.target(), false); status.Code(err) != codes.AlreadyExists {
		t.Errorf("publish the device of a mounted filesystem: got %v, want a refusal", err)
	}
	must(t, k.unpublish(raw, raw.target()))
	k.release(v)
}
