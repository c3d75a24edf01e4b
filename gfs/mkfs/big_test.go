package mkfs

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// TestBigSparse: a 10 TiB sparse file, geometry against mkfs.gfs2. It writes
// 2 x 3.8 GiB, so only when asked (BLOCKHOUSE_PROVE).
func TestBigSparse(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "mkfs.gfs2", "gfs2_edit", "fsck.gfs2")
	compare(t, combo{size: 10 << 40, j: 5, align: -1})
}

// TestWriteCalls: at 1 GiB, at most 1/100 of the 12 888 writes of mkfs.gfs2
// 3.5.0, counted by strace.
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
