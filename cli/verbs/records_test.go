package verbs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestRecordsOfEachRelease covers both directories in which open-iscsi may keep its records.
// Records that an upgrade left in the old directory are updated as well.
func TestRecordsOfEachRelease(t *testing.T) {
	t.Parallel()
	const ours, theirs = "iqn.2026-01.x:ours", "iqn.2026-01.x:theirs"
	dirs := []string{t.TempDir(), filepath.Join(t.TempDir(), "none"), t.TempDir()}
	record := func(dir, iqn string) string { return filepath.Join(dir, "nodes", iqn, "10.0.0.1,3260,1", "default") }
	for _, d := range []string{dirs[0], dirs[2]} {
		for _, iqn := range []string{ours, theirs} {
			if err := os.MkdirAll(filepath.Dir(record(d, iqn)), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(record(d, iqn),
				[]byte("# BEGIN RECORD 2.1.11\nnode.startup = automatic\n# END RECORD\n"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}

	n, err := writeRecords(t.Context(), filepath.Join(t.TempDir(), "lock"), dirs,
		api.NodeSecret{User: "me", Secret: "correct-horse", Targets: []string{ours}})
	if err != nil || n != 2 {
		t.Fatalf("%d records, %v", n, err)
	}
	for _, d := range []string{dirs[0], dirs[2]} {
		for iqn, want := range map[string]bool{ours: true, theirs: false} {
			if b, err := os.ReadFile(record(d, iqn)); err != nil ||
				strings.Contains(string(b), "node.session.auth.password = correct-horse\n") != want {
				t.Errorf("%s: %v\n%s", record(d, iqn), err, b)
			}
		}
	}
}
