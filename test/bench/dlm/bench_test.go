//go:build bench

package dlm

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/test/bench/dlm/rounds"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

var (
	reps    = flag.Int("reps", 5, "number of alternating runs per row; the median is reported")
	span    = flag.Duration("time", 3*time.Second, "duration of each run")
	locks   = flag.Int("locks", 10_000_000, "number of locks to hold when measuring the memory per lock")
	etcdBin = flag.String("etcd", "bin/tools/bench-etcd", "path of the binary built from etcd.go")
	etcdDir = flag.String("etcd-dir", "", "data directory of etcd (default: a temporary directory)")
	outFile = flag.String("out", "", "also write the table to this Markdown file")
	outJSON = flag.String("json", "", "write all results to this JSON file")
)

func TestMain(m *testing.M) {
	flag.Parse()
	cluster.Tags = ""
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

// run describes one benchmark run. etcd.go decodes the same document.
type run struct {
	Clients int           `json:"clients"`
	Hot     bool          `json:"hot"` // one shared lock instead of one per client
	For     time.Duration `json:"for"`
}

// row compares the two systems.
type row struct {
	What string          `json:"what"`
	Run  run             `json:"run"`
	Goal float64         `json:"goal"` // ratio of ours to etcd's
	Ours []rounds.Result `json:"ours"`
	Etcd []rounds.Result `json:"etcd"`
}

func median(all []rounds.Result, of func(rounds.Result) float64) float64 {
	v := make([]float64, len(all))
	for i, r := range all {
		v[i] = of(r)
	}
	slices.Sort(v)
	return v[len(v)/2]
}

func p50(r rounds.Result) float64 { return float64(r.P50.Microseconds()) }

// guarantees is printed below the results, because the two systems give different guarantees.
const guarantees = `
| | etcd | Blockhouse |
|---|---|---|
| a grant is stored | on the disks of two members | in memory, on the holder's node and on the resource's master |
| when a node dies | its locks remain until their session expires | the node is fenced, and then the survivors exchange their locks |
| a partitioned holder | may continue while the next client holds the lock | is stopped and fenced from storage before the next client gets the lock |
| transport between nodes | plain TCP | mutual TLS |
`

// markdown returns the human-readable report.
func markdown(rows []row, perLock float64) string {
	var b strings.Builder
	load, _ := os.ReadFile("/proc/loadavg")
	fmt.Fprintf(&b,
		"Lock and unlock cycles in three-node clusters on loopback, medians of %d alternating runs; "+
			"load average at the end: %s\n", *reps, strings.TrimSpace(string(load)))
	b.WriteString("\n| workload | etcd cycles/s | our cycles/s | ratio | goal | etcd p50 µs | our p50 µs " +
		"|\n|---|---|---|---|---|---|---|\n")
	for _, r := range rows {
		x, y := median(r.Etcd, rounds.Result.Rate), median(r.Ours, rounds.Result.Rate)
		fmt.Fprintf(&b, "| %s | %.0f | %.0f | %.1f | ≥ %.0f | %.0f | %.0f |\n", r.What, x, y, y/x, r.Goal,
			median(r.Etcd, p50), median(r.Ours, p50))
	}
	if perLock > 0 {
		fmt.Fprintf(&b,
			"\n%d locks, each on a separate resource with a 24-byte name: %.0f bytes per lock (goal: ≤ 256).\n",
			*locks, perLock)
	}
	return b.String() + guarantees
}

func TestBench(t *testing.T) {
	ours, etcd := newOurs(t), newEtcd(t)
	rows := []row{
		{What: "locks mastered by another node, 1 client", Run: run{Clients: 1}, Goal: 8},
		{What: "locks mastered by another node, 256 clients", Run: run{Clients: 256}, Goal: 30},
		{What: "one contended lock, 8 clients", Run: run{Clients: 8, Hot: true}, Goal: 100},
	}
	for i := range rows {
		r := &rows[i]
		r.Run.For = *span
		for range *reps {
			r.Etcd, r.Ours = append(r.Etcd, etcd(r.Run)), append(r.Ours, ours(r.Run))
		}
	}
	perLock := 0.0
	if *locks > 0 {
		perLock = memory(t, *locks)
	}

	text := markdown(rows, perLock)
	fmt.Println(text)
	write := func(path string, b []byte) {
		if path == "" {
			return
		}
		if err := os.WriteFile(rooted(path), b, 0o644); err != nil {
			t.Error(err)
		}
	}
	write(*outFile, []byte(text))
	b, err := json.MarshalIndent(rows, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	write(*outJSON, b)
}

// rooted resolves a path relative to the directory in which make was run.
func rooted(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(os.Getenv("BENCH_ROOT"), path)
}
