package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/core/status"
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

	if testproc.Selected(t, testproc.Soak) { // the row waits for status.StallTimeout
		f.row(t, "LogStalls", f.logStalls)
	}

	// This row is last, because it leaves a volume with one replica, whose node the leader would spare in LogStalls.
	f.row(t, "RestartAndFenceOnAFullDisk", f.restartAndFenceOnAFullDisk)
}

// restartAndFenceOnAFullDisk lets another program take every block that a primary frees, as a flood of logs does.
func (f *field) restartAndFenceOnAFullDisk(t *testing.T) {
	n := f.member()
	f.lun(n)
	ballast := filepath.Join(n.Dir, "data", "ballast")
	if err := os.Mkdir(ballast, 0o700); err != nil {
		t.Fatal(err)
	}
	f.broke("disk", func() { _ = os.RemoveAll(ballast) })
	files := 0
	flood := func() {
		files++
		if err := testproc.Fill(filepath.Join(ballast, fmt.Sprint(files))); err != nil {
			t.Fatal(err)
		}
	}
	flood()
	f.Wait("the reserve is released", 60*time.Second, func() (bool, string) {
		_, err := os.Stat(filepath.Join(n.Dir, "data", "reserve"))
		return err != nil, "it exists"
	})
	flood()
	n.Stop()
	flood()
	n.Start()
	victim, by := f.others(n)[0], f.others(n)[1]
	await := func(x *cluster.Node, want api.NodeState) { // f.healthy would miss the vote of n
		f.Wait(x.Name+" is "+string(want), 60*time.Second, func() (bool, string) {
			s, err := by.Status()
			return err == nil && !s.Stale && len(s.Fences) == 0 && slices.ContainsFunc(s.Nodes, func(got api.Node) bool {
				return got.Name == x.Name && got.State == want
			}), fmt.Sprint(err, cluster.JSON(s.Fences), cluster.JSON(s.Problems))
		})
	}
	await(n, api.NodeOnline)
	for range 2 { // the second fence needs the block that the first has freed
		flood()
		victim.Kill()
		await(victim, api.NodeFenced)
		victim.Start()
		await(victim, api.NodeOnline)
	}
}

// logStalls lets every file write of a primary's control process fail, so that the node applies nothing (SAFETY §2.21).
func (f *field) logStalls(t *testing.T) {
	n := f.member()
	by := f.others(n)[0]
	create := api.VolumeCreate{Name: "v", Size: 1 << 20, Replicas: 2, Node: n.Name + "," + by.Name}
	if _, err := api.Post[api.Volume](t.Context(), by.API(), api.PathVolumes, create); err != nil {
		t.Fatal(err)
	}
	if v := by.WaitInSync("v", 2); v.Primary != n.Name {
		t.Fatalf("the primary is %s, want %s", v.Primary, n.Name)
	}
	limitFiles := func(size uint64) error {
		return unix.Prlimit(n.Proc().PID(), unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: size, Max: unix.RLIM_INFINITY}, nil)
	}
	f.broke("disk", func() { _ = limitFiles(unix.RLIM_INFINITY) })
	if err := limitFiles(0); err != nil {
		t.Fatal(err)
	}
	f.decides(t, by, settle*busy)
	f.Wait(n.Name+" is evicted", 2*status.StallTimeout, func() (bool, string) {
		return len(f.evicted(by)) > 0, "no node was evicted"
	})
	f.Wait("the volume fails over, and status explains the refused admission", 60*time.Second, func() (bool, string) {
		v, err := api.Get[api.Volume](t.Context(), by.API(), api.PathVolumes+"/v")
		problems := cluster.JSON(f.status().Problems)
		return err == nil && v.Primary == by.Name && strings.Contains(problems, "until it applies the Raft log"), problems
	})
	time.Sleep(10 * time.Second) // the node requests its admission meanwhile
	if events := f.history(by, "admit"); len(events) > 0 {
		t.Errorf("the stalled node was admitted: %s", cluster.JSON(events))
	}
	f.heal()
	f.healthy(90 * time.Second)
	by.WaitInSync("v", 2)
	if e := f.history(by, "evict"); len(e) != 1 || e[0].Node != n.Name || !strings.Contains(e[0].Reason, "applied no entry") {
		t.Errorf("the evictions are %s, want one of %s for its stall", cluster.JSON(e), n.Name)
	}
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
