package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestDisks tests the Raft log's disk usage and its behavior on a full disk.
func TestDisks(t *testing.T) {
	t.Parallel()
	f := newField(t, 3)
	for _, n := range f.Nodes {
		testproc.SmallFS(t, filepath.Join(n.Dir, "data"), "64m")
	}
	f.up()

	// In the known failure, the Raft log file never shrank, and its free page list was rewritten
	// with every entry, at 300 MB/s.
	f.row(t, "LogStaysSmall", func(t *testing.T) {
		n := f.Leader()
		file := filepath.Join(n.Dir, "data", "raft", "raft.db")
		size := func() int64 {
			st, err := os.Stat(file)
			if err != nil {
				t.Fatal(err)
			}
			return st.Size()
		}
		entries := 200 * testproc.Count(t, 1)
		before, wrote := size(), written(t, n)
		for range entries {
			f.decides(t, n, 30*time.Second)
		}
		grown, each := size()-before, (written(t, n)-wrote)/int64(entries)
		// An entry has a few hundred bytes, but bolt writes several whole pages for each entry.
		if grown > int64(entries)*16<<10+1<<20 || each > 128<<10 {
			t.Errorf("%d entries: the log grew by %d KiB, and %d KiB were written for each", entries, grown>>10, each>>10)
		}
		t.Logf("%d entries: the log grew by %d KiB, and %d KiB were written for each", entries, grown>>10, each>>10)
	})

	f.row(t, "DiskFull", func(t *testing.T) {
		for _, n := range []*cluster.Node{f.member(), f.Leader()} {
			f.healthy(60 * time.Second)
			by := f.others(n)[0]
			ballast := filepath.Join(n.Dir, "data", "ballast")
			f.broke("disk", func() { _ = os.Remove(ballast) })
			if err := testproc.Fill(ballast); err != nil {
				t.Fatal(err)
			}
			var worst time.Duration
			for range 20 {
				worst = max(worst, f.decides(t, by, settle*busy))
			}
			for _, o := range f.others(n) {
				f.onlyEvicted(t, o, n.Name)
			}
			died := false
			select {
			case <-n.Proc().Done():
				died = true
			default:
			}
			t.Logf("%s has no space left: a change took %v at most, its control ended: %v", n.Name,
				worst.Round(time.Millisecond), died)
			f.heal()
			if died {
				t.Errorf("control of %s ended when its disk was full: %s", n.Name, n.Proc().Tail(1500))
				n.Gone()
				n.Start()
			}
		}
	})
}

// written returns the number of bytes that a node's control process has passed to write(2) so far.
func written(t *testing.T, n *cluster.Node) int64 {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", n.Proc().PID()))
	if err != nil {
		t.Fatal(err)
	}
	for l := range strings.Lines(string(b)) {
		var k int64
		if _, err := fmt.Sscanf(l, "wchar: %d", &k); err == nil {
			return k
		}
	}
	t.Fatal("no wchar")
	return 0
}
