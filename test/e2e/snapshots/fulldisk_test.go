package snapshots

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// newSmallSite returns a site whose node n1 has 60 MiB for volumes, with a margin of 2 MiB.
func newSmallSite(t *testing.T, nodes int) *site {
	c := cluster.New(t, nodes)
	testproc.SmallFS(t, filepath.Join(c.Nodes[0].Dir, "data", "volumes"), "64m")
	return &site{Cluster: c.Up(), t: t, targets: map[string]string{}}
}

func TestHeldSnapshotSurvivesAFullDisk(t *testing.T) {
	s := newSmallSite(t, 1)
	s.createVolume("a", 32*mib, 1)
	s.createVolume("b", 8*mib, 1)
	s.write("a", 0, pattern(0, 32*mib))
	s.snapshot("a", "kept")
	s.adm("snapshot hold a@kept")
	s.awaitSnapshot("a", "kept", "is held", func(x api.Snapshot) bool { return x.Held })
	s.refused(api.CodeRefused, "snapshot remove a kept --yes")

	host := s.open("a")
	var err error
	for off := int64(0); off < 32*mib && err == nil; off += mib / 4 {
		err = host.WriteAt(t.Context(), pattern(1, mib/4), off, 0)
	}
	if !errors.Is(err, block.ErrNoSpace) {
		t.Fatalf("the writes that do not fit returned %v", err)
	}
	s.write("b", 0, pattern(2, mib))
	s.expectSnapshot("a", "kept", 0, pattern(0, 32*mib))

	s.adm("snapshot release a kept")
	s.Wait("the volume is writable", patience, func() (bool, string) {
		return host.WriteAt(t.Context(), pattern(3, 8*mib), 24*mib, 0) == nil, ""
	})
	s.awaitSnapshot("a", "kept", "is evicted", func(x api.Snapshot) bool { return x.State == api.SnapshotLost })
}

// TestImportAndRebuildWaitForSpace gives n1 more data than fits next to a snapshot.
func TestImportAndRebuildWaitForSpace(t *testing.T) {
	s := newSmallSite(t, 3)
	s.adm("volume create a --size 24M --node n1")
	s.adm("volume create far --size 14M --node n2")
	s.write("far", 0, pattern(4, 14*mib))
	s.write("a", 0, pattern(0, 24*mib))
	s.snapshot("a", "kept")
	s.write("a", 0, pattern(1, 24*mib))

	s.adm("volume replica add far n1")
	s.Wait("the rebuild has filled the disk", patience, func() (bool, string) {
		free, _, err := file.Space(filepath.Join(s.Nodes[0].Dir, "data", "volumes"))
		return err == nil && free < 10*mib, fmt.Sprint(free, err)
	})
	image := filepath.Join(t.TempDir(), "image.raw")
	s.must(os.WriteFile(image, pattern(5, 14*mib), 0o600))
	result := make(chan string, 1)
	go func() {
		_, stderr, exit := s.runOnce([]string{"volume", "import", "new", image, "--node", "n1"})
		result <- fmt.Sprintf("exit status %d: %s", exit, stderr)
	}()
	s.awaitVolume("new", "is loading", func(v api.Volume) bool { return v.State == "loading" })
	select {
	case got := <-result:
		t.Fatalf("the import did not wait: %s", got)
	case <-time.After(3 * time.Second):
	}
	s.write("a", 0, pattern(2, mib))
	s.expectSnapshot("a", "kept", 0, pattern(0, 24*mib))

	s.adm("snapshot remove a kept --yes")
	if got := <-result; !strings.HasPrefix(got, "exit status 0") {
		t.Fatalf("the import did not continue: %s", got)
	}
	s.expect("new", 0, pattern(5, 14*mib))
	s.awaitVolume("far", "is rebuilt", func(v api.Volume) bool { return len(v.ISR) == 2 })
}
