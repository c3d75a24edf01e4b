package populate_test

import (
	"context"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/populate"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
)

// TestFill checks that both checkers accept a populated filesystem with several resource groups and
// hashed directories.
func TestFill(t *testing.T) {
	t.Parallel()
	path := gfstest.Make(t, 400<<20, mkfs.Config{RGMB: 32})
	d := gfstest.Open(t, path)
	const files = 8000
	if err := populate.Fill(d, files, 1700000000); err != nil {
		t.Fatal(err)
	}
	res, err := fsck.Check(context.Background(), d, fsck.Config{Report: func(s string) { t.Error(s) }})
	if err != nil || res.Problems != 0 || res.Inodes < files {
		t.Errorf("%+v %v", res, err)
	}
	gfstest.FsckClean(t, path)
}
