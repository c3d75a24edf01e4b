package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestHungDisk checks that status names a volume whose disk hangs, even after its LUN was deleted,
// and that the node can serve a new LUN on another disk meanwhile.
func TestHungDisk(t *testing.T) {
	t.Parallel()
	testproc.NeedFUSE(t)
	c, ctx := cluster.New(t, 1, cluster.Profile("fast")), t.Context()
	n := c.Nodes[0]
	below, mount := filepath.Join(n.Dir, "platter"), filepath.Join(n.Dir, "bad")
	testproc.SmallFS(t, below, "16m")
	if err := os.WriteFile(filepath.Join(below, "img"), make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	disk := testproc.FailingFS(t, mount, below)
	c.Up()
	bad, good := n.OpenTarget(ctx, "bad"), n.OpenTarget(ctx, "good")
	c.CreateLUN(api.LUNCreate{Target: bad, Volume: "v1", Store: "file:" + filepath.Join(mount, "img"), LUN: 1})
	p := primaryPath(t, c, "v1", bad)
	reported := func(want bool) {
		t.Helper()
		c.Wait(fmt.Sprint("status reports a hung volume: ", want), time.Minute, func() (bool, string) {
			s, err := n.Status()
			return err == nil && want == slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
				return p.Code == api.ProblemVolumeHung && p.Name == "v1"
			}), fmt.Sprint(err, cluster.JSON(s.Problems))
		})
	}

	resume := disk.Hang()
	defer resume()
	writing, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		write := scsi.Write(0, 8, true)
		// The deletion of the LUN aborts this write.
		_, _ = p.s.Exec(writing, 1, write.Bytes(), scsi.DirOut, make([]byte, 4096), nil)
	}()
	reported(true)

	admOn(t, n, "lun", "delete", "v1", "--yes")
	c.CreateLUN(api.LUNCreate{Target: good, Volume: "v2", Size: 1 << 20, LUN: 1})
	if err := primaryPath(t, c, "v2", good).exec(scsi.Write(0, 8, true), make([]byte, 4096), nil).Err(); err != nil {
		t.Error(err)
	}
	reported(true)
	resume()
	reported(false)
}
