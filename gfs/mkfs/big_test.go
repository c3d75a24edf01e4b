package mkfs

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestBigSparse compares the geometry on a 10 TiB sparse file with that of mkfs.gfs2. It writes 2 x
// 3.8 GiB, so it runs only in the soak tier.
func TestBigSparse(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "mkfs.gfs2", "gfs2_edit", "fsck.gfs2")
	compare(t, combo{size: 10 << 40, j: 5, align: -1})
}

// TestWriteCalls checks that a 1 GiB filesystem takes at most 1/100 of the 12,888 writes of
// mkfs.gfs2 3.5.0, as counted by strace.
func TestWriteCalls(t *testing.T) {
	t.Parallel()
	res, err := makeOurs(t, sparse(t, "img", 1<<30), combo{j: 5, align: -1}.config())
	if err != nil {
		t.Fatal(err)
	}
	if res.Writes > 12888/100 {
		t.Errorf("%d write calls", res.Writes)
	}
}
