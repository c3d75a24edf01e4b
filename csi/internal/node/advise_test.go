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
	for next, want := range map[string]string{
		"clusteradm disk attach v, then e2fsck -f /dev/disk/by-id/x": "take a snapshot, and repair",
		"wipefs /dev/disk/by-id/x":                                   "check the claim's fsType",
		"clusteradm disk attach v --mount /m --mkfs ext4":            "fill a ReadWriteOnce claim",
	} {
		err := new(fakeHost).server().advise("v", api.Errorf(api.CodeRefused, next, "refused"))
		if got := api.AsError(err).Next; !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %q", next, got, want)
		}
	}
}

func TestAdviceForRefusedMount(t *testing.T) {
	err := new(fakeHost).server().advise("v", fmt.Errorf("mount v: %w", hostdisk.ErrMountRefused))
	if next := api.AsError(err).Next; !strings.Contains(next, "mountOptions") || !strings.Contains(next, "repair") {
		t.Errorf("got %q, want advice about the mount options and a repair", next)
	}
}
