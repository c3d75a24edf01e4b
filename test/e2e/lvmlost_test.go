package e2e

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestPrimaryLosesPathToSharedDisks makes only the node that serves a volume of a shared group lose its
// path to the disks. Another node must take over the volume with all written data.
func TestPrimaryLosesPathToSharedDisks(t *testing.T) {
	t.Parallel()
	below := t.TempDir()
	if err := os.WriteFile(filepath.Join(below, "disk"), make([]byte, 64<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	way := t.TempDir()
	disk := testproc.FailingFS(t, way, below)
	s := &sharedLUN{t: t, c: cluster.New(t, 3)}
	n1 := s.c.Nodes[0]
	for _, n := range s.c.Nodes {
		dir := below
		if n == n1 {
			dir = way
		}
		n.Env = append(n.Env, "LVM_SYSTEM_DIR="+t.TempDir(), "BLOCKHOUSE_LVM_DEVICES="+filepath.Join(dir, "disk"))
	}
	s.c.Up()
	s.must(0, "vg", "create", "--shared", "-s", "1m", "vg0", filepath.Join(way, "disk"))
	s.must(0, "lv", "create", "-L", "4m", "-n", "data", "vg0")
	s.iqn = n1.OpenTarget(t.Context(), "disks")
	s.must(0, "lun", "create", "db", "--target", "disks", "--store", "lvm:vg0/data")
	s.served(0, n1.Name)
	d := s.open()
	l := &ledger{t: t, d: d}
	l.write(20)
	if err := d.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}

	disk.Die()
	died := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	err := d.WriteAt(ctx, l.page(l.n), int64(l.n)*4096, block.FUA)
	cancel()
	if err == nil {
		t.Error("written to a disk that is gone")
	}
	var by string
	s.c.Wait("another node serves the volume", 90*time.Second, func() (bool, string) {
		v := s.volume(1)
		by = v.Primary
		return by != n1.Name && v.Health == api.HealthOK, cluster.JSON(v)
	})
	t.Logf("after %v", time.Since(died).Round(time.Second))
	l.write(10)
	l.read()

	// The volume does not fail back after the path is repaired.
	disk.Repair()
	time.Sleep(5 * time.Second)
	s.served(0, by)
}
