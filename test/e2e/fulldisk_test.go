package e2e

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestFullDataDir completely fills the disk of a node's data directory while clusterd is down. The
// node must start, rejoin and report which disk is full, and it must be possible to delete a volume
// to free space.
func TestFullDataDir(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to mount a filesystem")
	c := cluster.New(t, 3, cluster.Profile("fast"))
	n := c.Node("n2")
	data := filepath.Join(n.Dir, "data")
	if err := os.Mkdir(data, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("none", data, "tmpfs", 0, "size=256m"); err != nil {
		t.Fatalf("mounts are not allowed: %v", err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(data, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	c.Up()

	ctx := t.Context()
	if _, err := api.Post[api.Volume](ctx, c.Leader().API(), api.PathVolumes,
		api.VolumeCreate{Name: "v1", Size: 32 << 20, Node: "n2"}); err != nil {
		t.Fatal(err)
	}
	c.Wait("the reserve is there", 30*time.Second, func() (bool, string) {
		st, err := os.Stat(filepath.Join(data, "reserve"))
		return err == nil && st.Size() == 4<<20, "no reserve"
	})
	n.Stop()
	fill(t, filepath.Join(data, "junk"))

	n.Start()
	c.Wait("n2 is online and reports its full data_dir", 60*time.Second, func() (bool, string) {
		s, err := n.Status()
		if err != nil || s.Stale {
			return false, cluster.JSON(err)
		}
		online, said := false, false
		for _, x := range s.Nodes {
			online = online || x.Name == "n2" && x.State == api.NodeOnline
		}
		for _, p := range s.Problems {
			said = said || p.Code == api.ProblemNodeDataDirFull && p.Name == "n2" && p.Command != ""
		}
		return online && said, cluster.JSON(s.Problems)
	})
	if !strings.Contains(n.Logs(), "released the reserved space") {
		t.Error("the log does not report that the reserved space was released")
	}

	if err := n.API().Do(ctx, "DELETE", api.PathVolumes+"/v1", nil, nil); err != nil {
		t.Errorf("the volume cannot be deleted: %v", err)
	}
}

// fill writes to a file until its disk is completely full.
func fill(t *testing.T, path string) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, n := range []int{1 << 20, 4096, 1} {
		b := make([]byte, n)
		for err = nil; err == nil; {
			_, err = f.Write(b)
		}
		if !errors.Is(err, unix.ENOSPC) && !errors.Is(err, io.ErrShortWrite) {
			t.Fatal(err)
		}
	}
}
