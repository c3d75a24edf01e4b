package test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"os"
	"slices"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// sidecar calls a controller process as the Kubernetes sidecars do.
type sidecar struct {
	csi.ControllerClient
	t             testing.TB
	hub           *testnet.Node // the network namespace of the controller, or nil
	token, socket string
	proc          *testproc.Proc
}

// startController creates the tenant k8s and starts its controller.
func startController(t testing.TB, c *cluster.Cluster, hub *testnet.Node) *sidecar {
	t.Helper()
	dir, err := os.MkdirTemp(binDir, "") // t.TempDir can be too long for a socket
	must(t, err)
	s := &sidecar{t: t, hub: hub, token: dir + "/token", socket: dir + "/csi.sock"}
	administer(t, c, "tenant create k8s "+s.token+" --quota 100G")
	s.start()
	return s
}

// restart replaces the controller with one that has additional flags.
func (s *sidecar) restart(flags ...string) {
	s.proc.Kill()
	<-s.proc.Done()
	s.start(flags...)
}

func (s *sidecar) start(flags ...string) {
	spec := testproc.Spec{Name: "controller",
		Args: append([]string{driver(s.t), "controller", "--endpoint", "unix://" + s.socket, "--token", s.token}, flags...)}
	if s.hub != nil {
		spec.Args = s.hub.Command(spec.Args...)
	}
	s.proc = testproc.Start(s.t, spec)
	s.proc.MustWaitFor(s.t, "serving", patience)
	s.ControllerClient = csi.NewControllerClient(connect(s.t, func(ctx context.Context, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", s.socket)
	}))
}

// claim is a volume and the way in which pods use it.
type claim struct {
	name, id   string
	size       int64
	capability *csi.VolumeCapability
	parameters map[string]string
	source     *csi.VolumeContentSource
	attributes map[string]string // the volume context
}

// newClaim describes a ReadWriteOnce volume. kind is ext4, xfs or block.
func newClaim(name, kind string) *claim {
	c := &csi.VolumeCapability{
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER},
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: kind}}}
	if kind == "block" {
		c.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	}
	return &claim{name: name, size: 32 << 20, capability: c, parameters: map[string]string{"replicas": "1"}}
}

func (s *sidecar) create(v *claim) error {
	r, err := s.CreateVolume(s.t.Context(), &csi.CreateVolumeRequest{Name: v.name, Parameters: v.parameters,
		CapacityRange: &csi.CapacityRange{RequiredBytes: v.size}, VolumeContentSource: v.source,
		VolumeCapabilities: []*csi.VolumeCapability{v.capability}})
	if err == nil {
		v.id, v.size, v.attributes = r.Volume.VolumeId, r.Volume.CapacityBytes, r.Volume.VolumeContext
	}
	return err
}

func (s *sidecar) delete(v *claim) error {
	return errOf(s.DeleteVolume(s.t.Context(), &csi.DeleteVolumeRequest{VolumeId: v.id}))
}

func (s *sidecar) expand(v *claim, to int64) error {
	return errOf(s.ControllerExpandVolume(s.t.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: v.id,
		CapacityRange: &csi.CapacityRange{RequiredBytes: to}}))
}

func (s *sidecar) attach(v *claim, nodeID string) (map[string]string, error) {
	r, err := s.ControllerPublishVolume(s.t.Context(), &csi.ControllerPublishVolumeRequest{VolumeId: v.id,
		NodeId: nodeID, VolumeCapability: v.capability, VolumeContext: v.attributes})
	return r.GetPublishContext(), err
}

func (s *sidecar) detach(v *claim, nodeID string) error {
	return errOf(s.ControllerUnpublishVolume(s.t.Context(),
		&csi.ControllerUnpublishVolumeRequest{VolumeId: v.id, NodeId: nodeID}))
}

// expectNodes requires that ListVolumes reports a volume as attached to exactly the given nodes.
func (s *sidecar) expectNodes(v *claim, want ...string) {
	s.t.Helper()
	r, err := s.ListVolumes(s.t.Context(), &csi.ListVolumesRequest{})
	must(s.t, err)
	if !slices.ContainsFunc(r.Entries, func(e *csi.ListVolumesResponse_Entry) bool {
		return e.Volume.VolumeId == v.id && slices.Equal(e.Status.PublishedNodeIds, want)
	}) {
		s.t.Fatalf("got %v, want %s on the nodes %q", r, v.id, want)
	}
}

// snapshot takes a snapshot, and returns it as the source for a new claim.
func (s *sidecar) snapshot(v *claim, name string) (*csi.VolumeContentSource, error) {
	r, err := s.CreateSnapshot(s.t.Context(), &csi.CreateSnapshotRequest{SourceVolumeId: v.id, Name: name})
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{
		Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: r.GetSnapshot().GetSnapshotId()}}}, err
}

func (s *sidecar) deleteSnapshot(x *csi.VolumeContentSource) error {
	return errOf(s.DeleteSnapshot(s.t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: x.GetSnapshot().GetSnapshotId()}))
}

func (v *claim) asSource() *csi.VolumeContentSource {
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{
		Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: v.id}}}
}

// absentNode returns the ID of a node that never logs in.
func absentNode(name string) string {
	return plugin.NodeID(name, fmt.Sprintf("%x", sha256.Sum256([]byte(name))))
}
