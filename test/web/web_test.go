package web

import (
	"os"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

func TestMain(m *testing.M) {
	code := m.Run()
	cluster.Clean()
	lab.Clean()
	os.Exit(code)
}

// tolerant is the profile with the longest leases. A browser next to the nodes can keep them from
// running for seconds.
const tolerant = "wan"

// TestConsole follows the main paths through the console, from the first link to the loss of quorum.
func TestConsole(t *testing.T) {
	startSuite(t, setup{Suite: "console", Output: os.Getenv("BLOCKHOUSE_SCREENSHOTS")}, tolerant).runTests(t)
}

// TestSnapshotsAndBackups takes a snapshot, clones it, rolls back, and restores a backup.
func TestSnapshotsAndBackups(t *testing.T) {
	startSuite(t, setup{Suite: "snapshots", Output: os.Getenv("BLOCKHOUSE_SCREENSHOTS")}, tolerant).runTests(t)
}

// TestLostNode replaces a lost node, and restores the volume that only that node had.
func TestLostNode(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	startSuite(t, setup{Suite: "lostNode", Output: os.Getenv("BLOCKHOUSE_SCREENSHOTS")}, tolerant).runTests(t)
}

// TestEveryPage checks every page and every dialog with each display setting.
func TestEveryPage(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	startSuite(t, setup{Suite: "everyPage"}, tolerant).runTests(t)
}

// TestLargeCluster checks the budgets that do not depend on time, with 500 volumes and 5,000 LUNs.
func TestLargeCluster(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	startFakeSuite(t, "large").runTests(t)
}

// TestLoading checks the size of a cold load, and what happens if a part of the code cannot be loaded.
func TestLoading(t *testing.T) { startFakeSuite(t, "loading").runTests(t) }

// TestScreenshots is `make screenshots`.
func TestScreenshots(t *testing.T) {
	dir := os.Getenv("BLOCKHOUSE_SCREENSHOTS")
	testproc.OnlyIf(t, dir != "", "make screenshots runs it")
	startSuite(t, setup{Suite: "screenshots", Output: dir}, tolerant).runTests(t)
}

// BenchmarkLargeCluster measures the budgets for time, traffic and memory, with 500 volumes and 5,000
// LUNs.
func BenchmarkLargeCluster(b *testing.B) { startFakeSuite(b, "largeSpeed").runBenchmarks(b) }

// BenchmarkLostNode measures how soon the pages show that a node has lost its power.
func BenchmarkLostNode(b *testing.B) {
	startSuite(b, setup{Suite: "lostNodeSpeed"}, "normal").runBenchmarks(b)
}

// BenchmarkFailover compares the pause of a failover with and without open consoles.
func BenchmarkFailover(b *testing.B) {
	startSuite(b, setup{Suite: "failoverSpeed"}, "normal").runBenchmarks(b)
}
