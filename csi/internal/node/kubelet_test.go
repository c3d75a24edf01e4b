package node

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/hostdisk"
)

// stagedDir is a mount point that every host has. It stands in for a staged volume.
const stagedDir = "/proc"

// stagedHost returns a host whose volume is the filesystem on stagedDir.
func stagedHost(t *testing.T) *fakeHost {
	t.Helper()
	d, err := new(fakeHost).server().inspect("")
	if err != nil {
		t.Fatal(err)
	}
	m := d.at(stagedDir)
	return &fakeHost{state: hostdisk.State{Map: "dm-test", Number: fmt.Sprintf("%d:%d", m.Major, m.Minor)}}
}

// The kubelet has different staging directories for the two volume modes of one volumeHandle.
func TestStageRefusesDeviceOfMountedFilesystem(t *testing.T) {
	host := stagedHost(t)
	host.attachErr = os.ErrInvalid // the test has no device to mount
	_, err := host.server().NodeStageVolume(t.Context(), &csi.NodeStageVolumeRequest{
		VolumeId: testVolume, StagingTargetPath: t.TempDir(), PublishContext: testAttachment.Context(),
		VolumeCapability: &csi.VolumeCapability{
			AccessType: &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}},
			AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER}}})
	if attached := host.state.Grant != 0; attached || plugin.Status(err).Code() != codes.AlreadyExists {
		t.Errorf("attached: %v, error: %v", attached, err)
	}
}

// For a block volume, the kubelet sends the path of the pod that started last, even if that pod is gone.
func TestExpandWithPathOfDeletedPod(t *testing.T) {
	for staging, want := range map[string]codes.Code{stagedDir: codes.OK, t.TempDir(): codes.NotFound, "": codes.NotFound} {
		_, err := stagedHost(t).server().NodeExpandVolume(t.Context(), &csi.NodeExpandVolumeRequest{
			VolumeId: testVolume, VolumePath: filepath.Join(t.TempDir(), "deleted"), StagingTargetPath: staging})
		if plugin.Status(err).Code() != want {
			t.Errorf("staging path %q: got %v, want %v", staging, err, want)
		}
	}
}
