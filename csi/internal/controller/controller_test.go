package controller

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestChooseSize(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		required, limit, least, want int64
		code                         codes.Code
	}{
		{want: 1 << 30},
		{required: 1, want: mib},
		{required: mib + 1, want: 2 * mib},
		{limit: 5*mib + 1, want: 5 * mib},
		{required: mib, least: 300 * mib, want: 300 * mib},
		{required: mib, limit: 299 * mib, least: 300 * mib, code: codes.OutOfRange},
		{required: mib + 1, limit: mib + 2, code: codes.OutOfRange},
		{required: math.MaxInt64, code: codes.OutOfRange},
		{required: -1, code: codes.InvalidArgument},
		{limit: -1, code: codes.InvalidArgument},
		{required: 2, limit: 1, code: codes.InvalidArgument},
	} {
		got, err := chooseSize(&csi.CapacityRange{RequiredBytes: c.required, LimitBytes: c.limit}, c.least)
		if got != c.want || status.Code(err) != c.code {
			t.Errorf("%+v: got %d, %v", c, got, err)
		}
	}
}

func TestInvalidParameters(t *testing.T) {
	for _, text := range []string{"replica=3", "replicas=", "replicas=0", "replicas=4", "replicas=1 minReplicas=2",
		"blockSize=1024", "integrity=yes", "encrypted=", "maxNodes=0", "iops=-1", "iops=1", "bandwidth=10MB", "burst=5",
		"burst=5s", "fsType=xfs"} {
		parameters := map[string]string{}
		for pair := range strings.FieldsSeq(text) {
			key, value, _ := strings.Cut(pair, "=")
			parameters[key] = value
		}
		c, err := parseClass(parameters)
		if err == nil {
			_, err = withAttributes(c.limits, nil)
		}
		if status.Code(err) != codes.InvalidArgument {
			t.Errorf("%s: got %v", text, err)
		}
	}
}

func TestAttributesKeepOtherLimits(t *testing.T) {
	got, err := withAttributes(api.VolumeLimits{IOPS: 500, Bytes: 64 << 20}, map[string]string{"iops": "0", "burst": "2s"})
	if want := (api.VolumeLimits{Bytes: 64 << 20, Burst: 2 * time.Second}); got != want || err != nil {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestRemovingTheLastLimitRemovesTheBurst(t *testing.T) {
	got, err := withAttributes(api.VolumeLimits{IOPS: 500, Burst: time.Second}, map[string]string{"iops": "0"})
	if got != (api.VolumeLimits{}) || err != nil {
		t.Errorf("got %+v, %v", got, err)
	}
}

// After a final error, the provisioner would never delete a volume that was created after all.
func TestUnknownOutcomeIsNotFinal(t *testing.T) {
	for _, code := range []api.Code{api.CodeInternal, api.CodeTimeout, api.CodeDenied, api.CodeRefused, "future"} {
		if err := creationError(api.Errorf(code, "", "failed")); status.Code(err) != codes.Unavailable {
			t.Errorf("%s: got %v", code, err)
		}
	}
}

func TestReadOnlyManyWithReadWriteOnce(t *testing.T) {
	const (
		once    = csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER
		readers = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
		writers = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	)
	type modes = []csi.VolumeCapability_AccessMode_Mode
	for _, c := range []struct {
		modes        modes
		block        bool
		unattachable bool
		code         codes.Code
	}{
		{modes: modes{once}},
		{modes: modes{once, readers}, unattachable: true, code: codes.InvalidArgument},
		{modes: modes{readers, once}, block: true, unattachable: true},
		{modes: modes{once, readers, writers}, block: true},
		{modes: modes{readers}, block: true},
	} {
		q := &csi.CreateVolumeRequest{Name: "claim"}
		for _, mode := range c.modes {
			capability := &csi.VolumeCapability{AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode},
				AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{}}}
			if c.block {
				capability.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
			}
			q.VolumeCapabilities = append(q.VolumeCapabilities, capability)
		}
		if _, err := parseCreation(q); status.Code(err) != c.code || unattachable(q.VolumeCapabilities) != c.unattachable {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
