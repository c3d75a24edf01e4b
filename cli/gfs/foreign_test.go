package gfs

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/internal/text/printable/printabletest"
)

// TestForeignNamesStayText checks that no command prints control characters from an untrusted disk.
func TestForeignNamesStayText(t *testing.T) {
	t.Parallel()
	img := gfstest.Make(t, 64<<20, mkfs.Config{LockTable: "alpha:forgedxxxx", Journals: 1})
	b, err := os.ReadFile(img)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(img, bytes.ReplaceAll(b, []byte("forgedxxxx"), []byte("\nforged\x1b[c")), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{"tunegfs2 -l", "gfs_tool df", "gfs2_edit -p sb", "gfs2_edit -p sb field sb_locktable"} {
		args := strings.Fields(line)
		if len(args) > 3 {
			args = append(args[:3:3], append(args[3:], img)...)
		} else {
			args = append(args, img)
		}
		r := ours(t, "", args[0], args[1:]...)
		if !printabletest.Check(t, line, r.out+r.err) {
			t.Errorf("%s: the name does not come out, so that nothing is tested: %+v", line, r)
		}
	}
}
