package node

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const testVolume = "11111111-2222-3333-4444-555555555555@k8s.c"

var testAttachment = plugin.Attachment{Cluster: "c", Host: "k8s.n1", Addresses: []string{"unused"}, CAs: "unused", Grant: 7}

// fakeHost has no devices. Its Attach leaves the disk attached unless undone is set.
type fakeHost struct {
	diskHost
	state                 hostdisk.State
	attachErr, growErr    error
	setupErr, shutdownErr error
	undone, abandoned     bool
	detach                func() error
}

func (*fakeHost) Volumes() ([]string, error)             { return nil, nil }
func (h *fakeHost) State(string) (hostdisk.State, error) { return h.state, nil }

func (h *fakeHost) PrepareShutdown(context.Context, string) error { return h.setupErr }
func (h *fakeHost) CheckShutdown(context.Context, string) error   { return h.shutdownErr }
func (*fakeHost) HideContents(context.Context) error              { return nil }

func (h *fakeHost) Abandon(context.Context, string, uint64) error {
	h.abandoned = true
	return nil
}

func (h *fakeHost) Attach(context.Context, hostdisk.Cluster, hostdisk.Wish) (hostdisk.Disk, error) {
	if !h.undone {
		h.state.Grant = testAttachment.Grant
	}
	return hostdisk.Disk{}, h.attachErr
}

func (h *fakeHost) Grow(context.Context, hostdisk.Cluster, string) (int64, error) {
	return 0, h.growErr
}

func (h *fakeHost) Detach(context.Context, hostdisk.Cluster, string, bool) error { return h.detach() }

func (h *fakeHost) server() *Server {
	log := zap.NewNop()
	return &Server{host: h, log: log, cluster: &connection{known: testAttachment}, ops: plugin.NewOperations(operationTime, log),
		polls: plugin.NewOperations(operationTime, log)}
}

func TestStageErrorIsFinalOnlyIfNothingIsLeft(t *testing.T) {
	refusal := api.Errorf(api.CodeRefused, "", "refused")
	for name, c := range map[string]struct {
		host *fakeHost
		want codes.Code
	}{
		"success":             {&fakeHost{}, codes.OK},
		"attach is undone":    {&fakeHost{attachErr: refusal, undone: true}, codes.FailedPrecondition},
		"undo fails":          {&fakeHost{attachErr: refusal}, codes.Unavailable},
		"resize2fs fails":     {&fakeHost{growErr: hostdisk.ErrFilesystemNotGrown}, codes.OK},
		"resize2fs is killed": {&fakeHost{growErr: errors.New("exit status -1")}, codes.Unavailable},
		"the API denies Grow": {&fakeHost{growErr: api.Errorf(api.CodeDenied, "", "denied")}, codes.Unavailable},
	} {
		_, err := c.host.server().NodeStageVolume(t.Context(), &csi.NodeStageVolumeRequest{
			VolumeId: testVolume, StagingTargetPath: t.TempDir(), PublishContext: testAttachment.Context(),
			VolumeCapability: &csi.VolumeCapability{
				AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{}},
				AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER}}})
		if got := plugin.Status(err).Code(); got != c.want {
			t.Errorf("%s: got %v (%v), want %v", name, got, err, c.want)
		}
	}
}

func TestReadOnlyClaimIgnoresOptionRW(t *testing.T) {
	for _, c := range []struct {
		options  []string
		readOnly bool
		want     string
	}{
		{nil, true, "nouuid"},
		{[]string{"rw", "noatime"}, true, "noatime,nouuid"},
		{[]string{"noatime,rw", `context="a,rw,b"`}, true, `noatime,context="a,rw,b",nouuid`},
		{[]string{"rw"}, false, "rw,nouuid"},
	} {
		w := &staging{Access: plugin.Access{Filesystem: "xfs", Options: c.options}, attachment: &plugin.Attachment{ReadOnly: c.readOnly}}
		if got := w.wish().Options; got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

// mountPrivately mounts a filesystem on dir in a new mount namespace, and returns the path of that
// namespace's mount table.
func mountPrivately(t *testing.T, dir string) string {
	t.Helper()
	testproc.Need(t, "unshare", "mount")
	testproc.NeedRoot(t, "to create a mount namespace")
	c := exec.CommandContext(t.Context(), "unshare", "-m", "--propagation", "private",
		"sh", "-c", `mount -t tmpfs staged "$0" && echo && exec sleep 600`, dir)
	c.Stderr = os.Stderr
	out, err := c.StdoutPipe()
	if err := errors.Join(err, c.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Wait() }) // the end of the test kills it
	if _, err := bufio.NewReader(out).ReadByte(); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("/proc/%d/mountinfo", c.Process.Pid)
}

func TestUnstageReleasesMountsOfOtherNamespaces(t *testing.T) {
	dir := resolve(t.TempDir())
	table := mountPrivately(t, dir)
	host := &fakeHost{detach: func() error {
		mounts, err := os.ReadFile(table)
		if strings.Contains(string(mounts), dir) {
			return api.Errorf(api.CodeConflict, "", "the device is in use")
		}
		return err
	}}
	q := &csi.NodeUnstageVolumeRequest{VolumeId: testVolume, StagingTargetPath: dir}
	if _, err := host.server().NodeUnstageVolume(t.Context(), q); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(dir); err != nil {
		t.Errorf("the kubelet's directory is gone: %v", err)
	}
}
