package controller

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
)

func TestRefusedSnapshotIsFinal(t *testing.T) {
	for _, c := range []struct {
		code   api.Code
		exists bool
		want   codes.Code
	}{
		{api.CodeRefused, false, codes.FailedPrecondition},
		{api.CodeRefused, true, codes.Unavailable},
		{api.CodeInternal, false, codes.Unavailable},
		{api.CodeTimeout, false, codes.Unavailable},
	} {
		if got := plugin.Status(snapshotError(api.Errorf(c.code, "", "failed"), c.exists)).Code(); got != c.want {
			t.Errorf("%s, exists=%v: got %v, want %v", c.code, c.exists, got, c.want)
		}
	}
}

func TestSnapshotParameterHasNextStep(t *testing.T) {
	_, err := snapshotLabels(map[string]string{"replicas": "3"})
	if err == nil || !strings.Contains(err.Error(), "next: correct the VolumeSnapshotClass") {
		t.Errorf("got %v, want advice to correct the class", err)
	}
}
