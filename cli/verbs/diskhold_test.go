package verbs

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

func TestOnlyGFS2WithLocksIsShared(t *testing.T) {
	t.Parallel()
	block := make([]byte, 4096)
	if isClusteredGFS2(block) {
		t.Error("an empty disk is shared")
	}
	for proto, want := range map[string]bool{"lock_dlm": true, "lock_nolock": false} {
		var sb ondisk.Superblock
		sb.Magic = ondisk.Magic
		copy(sb.LockProto[:], proto)
		if err := sb.Encode(block); err != nil {
			t.Fatal(err)
		}
		if got := isClusteredGFS2(block); got != want {
			t.Errorf("%s: shared is %v", proto, got)
		}
	}
}
