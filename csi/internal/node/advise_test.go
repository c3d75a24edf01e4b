package node

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// The advice of package hostdisk names a device that a failed stage has removed.
func TestAdviceForRefusedContents(t *testing.T) {
	for next, want := range map[string]string{
		"clusteradm disk attach v, then e2fsck -f /dev/disk/by-id/x": "take a snapshot, and repair",
		"wipefs /dev/disk/by-id/x":                                   "check the claim's fsType",
	} {
		err := new(fakeHost).server().advise("v", api.Errorf(api.CodeRefused, next, "refused"))
		if got := api.AsError(err).Next; !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %q", next, got, want)
		}
	}
}
