package node

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
)

// The advice of package hostdisk names a device that a failed stage has removed.
func TestAdviceForRefusedContents(t *testing.T) {
	for kind, want := range map[error]string{
		hostdisk.ErrNeedsRepair:   "take a snapshot, and repair",
		hostdisk.ErrOtherContents: "check the claim's fsType",
		hostdisk.ErrNoFilesystem:  "fill a ReadWriteOnce claim",
	} {
		err := new(fakeHost).server().advise("v", fmt.Errorf("attach v: %w", kind))
		if got := api.AsError(err).Next; !strings.HasPrefix(got, want) {
			t.Errorf("%v: got %q, want %q", kind, got, want)
		}
	}
}

func TestAdviceForRefusedMount(t *testing.T) {
	err := new(fakeHost).server().advise("v", fmt.Errorf("mount v: %w", hostdisk.ErrMountRefused))
	if next := api.AsError(err).Next; !strings.Contains(next, "mountOptions") || !strings.Contains(next, "repair") {
		t.Errorf("got %q, want advice about the mount options and a repair", next)
	}
}
