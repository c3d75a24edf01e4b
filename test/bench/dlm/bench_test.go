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
	reps    = flag.Int("reps", 5, "runs of each row by turns; the median counts")
	span    = flag.Duration("time", 3*time.Second, "how long a run takes")
	locks   = flag.Int("locks", 10_000_000, "locks that are held to see what one takes in memory")
	etcdBin = flag.String("etcd", "bin/tools/bench-etcd", "program made from etcd.go")
	etcdDir = flag.String("etcd-dir", "", "where etcd keeps its data; empty: in a temporary folder")
	outFile = flag.String("out", "", "write the table to this Markdown file, too")
	outJSON = flag.String("json", "", "write all figures to this file")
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
| a grant is | on the disks of two members | in the memory of its holder's node and of the node that decides |
| when a node dies | the lock stays until its session ends | the survivors tell each other what they hold, once the node is fenced |
| a holder that is cut off | may go on while the next one holds the lock | has ended, and its storage is fenced, before the next one gets it |
| between nodes | plain TCP | TLS, each end proves who it is |
`

// markdown returns the human-readable report.
func markdown(rows []row, perLock float64) string {
	var b strings.Builder
	load, _ := os.ReadFile("/proc/loadavg")
	fmt.Fprintf(&b,
		"Locks taken and given back, three members each on loopback, medians of %d alternating runs; load of the "+
			"machine at the end: %s\n", *reps, strings.TrimSpace(string(load)))
	b.WriteString("\n| what | etcd, a second | ours, a second | ratio | goal | etcd, median µs | ours |\n|---|---|---|---|---|---|---|\n")
	for _, r := range rows {
		x, y := median(r.Etcd, rounds.Result.Rate), median(r.Ours, rounds.Result.Rate)
		fmt.Fprintf(&b, "| %s | %.0f | %.0f | %.1f | ≥ %.0f | %.0f | %.0f |\n", r.What, x, y, y/x, r.Goal,
			median(r.Etcd, p50), median(r.Ours, p50))
	}
	if perLock > 0 {
		fmt.Fprintf(&b,
			"\n%d locks, each on a resource of its own with a name of 24 bytes: %.0f bytes a lock (goal: ≤ 256).\n",
			*locks, perLock)
	}
	return b.String() + guarantees
}

func TestBench(t *testing.T) {
	ours, etcd := newOurs(t), newEtcd(t)
	rows := []row{
		{What: "a lock that another node decides about, 1 client", Run: run{Clients: 1}, Goal: 8},
		{What: "the same, 256 clients", Run: run{Clients: 256}, Goal: 30},
		{What: "one lock that 8 clients hand on", Run: run{Clients: 8, Hot: true}, Goal: 100},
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
