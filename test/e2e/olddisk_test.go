package e2e

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// copyData copies a data directory as a snapshot of the machine would.
func copyData(t *testing.T, from, to string) {
	t.Helper()
	if out, err := exec.Command("cp", "-a", "--sparse=always", from, to).CombinedOutput(); err != nil {
		t.Fatalf("copy %s: %v: %s", from, err, out)
	}
}

// TestNodeWithRolledBackDisk rolls a machine's disk back twice: to a state from before its replica
// last rejoined, and to a state from after that. No dirty bitmap records the writes since the
// snapshot. The replica may count as in sync only when it has all of them, and the other nodes must
// detect that its Raft log has become shorter.
func TestNodeWithRolledBackDisk(t *testing.T) {
	t.Parallel()
	const block = 64 << 10
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	ctx := t.Context()
	iqn := c.Leader().OpenTarget(ctx, "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 32 << 20, Replicas: 3, Node: "n1", LUN: 1})
	inSync := func(n int) {
		t.Helper()
		c.Wait(fmt.Sprint(n, " replicas in sync"), 90*time.Second, func() (bool, string) {
			s, err := c.Nodes[0].Status()
			if err != nil || s.Stale || len(s.Volumes) != 1 {
				return false, fmt.Sprint(err)
			}
			return len(s.Volumes[0].ISR) == n, cluster.JSON(s.Volumes)
		})
	}
	inSync(3)
	put := func(b byte, extent uint64) {
		t.Helper()
		p := primaryPath(t, c, "v1", iqn)
		if res := p.exec(scsi.Write(extent<<22/512, block/512, true), bytes.Repeat([]byte{b}, block), nil); res.Err() != nil {
			t.Fatal(res.Err())
		}
	}
	n3 := c.Node("n3")
	data, old := filepath.Join(n3.Dir, "data"), filepath.Join(n3.Dir, "old")
	holds := func(b byte, extent int64) {
		t.Helper()
		files, err := filepath.Glob(filepath.Join(data, "volumes", "*.img"))
		if err != nil || len(files) != 1 {
			t.Fatalf("copies of n3: %v, %v", files, err)
		}
		f, err := os.Open(files[0])
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		got := make([]byte, block)
		if _, err := f.ReadAt(got, extent<<22); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{b}, block)) {
			t.Errorf("n3 is in sync and holds % x at extent %d, want %02x: %v", got[:4], extent, b, err)
		}
	}
	goBack := func() {
		t.Helper()
		n3.Stop()
		inSync(2)
		if err := os.RemoveAll(data); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(old, data); err != nil {
			t.Fatal(err)
		}
		n3.Start()
		inSync(3)
	}

	put(1, 0)
	n3.Stop()
	copyData(t, data, old)
	n3.Start()
	inSync(3)
	put(2, 2)
	goBack()
	holds(2, 2)

	n3.Signal(syscall.SIGSTOP)
	copyData(t, data, old)
	n3.Signal(syscall.SIGCONT)
	inSync(3)
	put(3, 5)
	goBack()
	holds(3, 5)

	said := ""
	for _, n := range c.Nodes[:2] {
		said += n.Logs()
	}
	if !strings.Contains(said, "Raft log is missing entries that it acknowledged") {
		t.Error("no node detected that the Raft log of n3 was rolled back")
	}
}
