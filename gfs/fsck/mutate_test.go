package fsck_test

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/mutate"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestMutations is like TestEveryField, but picks fields, values and bytes after the headers at
// random.
func TestMutations(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2")
	seed := uint64(testproc.Seed(t, 5))
	base := gfstest.Load(t, gfstest.Clean4096)
	bf, err := fs.Open(gfstest.Open(t, base))
	if err != nil {
		t.Fatal(err)
	}
	list := mutate.Draw(t, bf, testproc.Count(t, 8), seed)
	const lanes = 4
	for lane := range lanes {
		t.Run(fmt.Sprint(lane), func(t *testing.T) {
			t.Parallel()
			for i := lane; i < len(list); i += lanes {
				if i/lanes%50 == 0 {
					t.Logf("at %d of %d", i, len(list))
				}
				for _, s := range damage(t, base, list[i]) {
					t.Errorf("%s: %s", list[i].What, s)
				}
			}
		})
	}
}
