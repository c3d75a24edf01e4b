package e2e

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// TestTooOldWorkersAreNotAdopted starts the daemon next to the workers of release 0.3.0. It must exit
// without a trace, and the step that it names must remove the cause.
func TestTooOldWorkersAreNotAdopted(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	tooOld, step, bin := release.Find(t, "0.3.0").Bin(t), release.Find(t, "0.4.0").Bin(t), cluster.Bin(t)
	c := cluster.New(t, 1)
	n := c.Nodes[0]
	n.Programs = tooOld
	n.UseRealBootID()
	c.Up()
	awaitOldWorkers(c, n, "")
	n.Replace()
	trace := func() map[string]string {
		t.Helper()
		out := fileHashes(t, filepath.Join(n.Dir, "data"))
		for _, kind := range []ipc.Kind{ipc.Storage, ipc.Locks} {
			r, err := n.Report(kind)
			if err != nil {
				t.Fatal(err)
			}
			out[string(kind)] = fmt.Sprint(r.PID, r.Control, r.Refusals)
		}
		return out
	}
	before := trace()

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, filepath.Join(bin, "clusterd"), "--config", n.ConfigPath).CombinedOutput()
	if text := string(out); err == nil || !strings.Contains(text, "storage, locks") || !strings.Contains(text, "install release 0.4.0") {
		t.Fatalf("clusterd did not refuse the workers: %v\n%s", err, out)
	}
	if after := trace(); !maps.Equal(before, after) {
		t.Errorf("the refused start changed the node from\n%v\nto\n%v", before, after)
	}

	n.Programs = step
	n.Start()
	awaitOldWorkers(c, n, "n1: storage locks")
	restartWorkersWithRelease(t, n)
	installPackage(t, c, n, "")
	awaitOldWorkers(c, n, "n1: storage locks")
}

// fileHashes returns the hash of each regular file below dir, by path.
func fileHashes(t *testing.T, dir string) map[string]string {
	t.Helper()
	out := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		b, err := os.ReadFile(path)
		out[path] = fmt.Sprintf("%x", sha256.Sum256(b))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}
