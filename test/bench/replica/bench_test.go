//go:build bench

// Package replica measures the cost of a second replica, and in the same run its cost in other
// systems. Each system is compared with itself without the replica. The package also measures how
// failover time grows with the number of LUNs, how much data a resync sends, and how much
// foreground I/O is possible during a resync. It is a benchmark, not a test, and `make
// bench-replica` runs it. `make bench-database` compares a database on two replicas and on DRBD.
package replica

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

var (
	reps    = flag.Int("reps", 3, "number of runs per result; the median is reported")
	outFile = flag.String("out", "", "also write the table to this Markdown file")
	outJSON = flag.String("json", "", "write all results to this JSON file")
)

func TestMain(m *testing.M) {
	flag.Parse()
	cluster.Tags = ""
	code := m.Run()
	cluster.Clean()
	lab.Clean()
	os.Exit(code)
}

// figure is the result of one run of random 4 KiB writes.
type figure struct {
	IOPS    float64 `json:"iops"`
	Latency float64 `json:"p50_us"`
}

// row compares one system without and with the second replica.
type row struct {
	What  string   `json:"what"`
	Depth int      `json:"depth"`
	One   []figure `json:"one"`
	Two   []figure `json:"two"`
}

type report struct {
	reps   int
	medium string // disk, or memory with a separate backing store per replica
	Rows   []row  `json:"rows"`
	Lines  []line `json:"lines"`
	// Commits is the output of the volume benchmark in the guest that runs DRBD.
	Commits string `json:"commits,omitempty"`
}

// line is a result with a goal.
type line struct {
	What  string  `json:"what"`
	Value float64 `json:"value"`
	Goal  string  `json:"goal"`
	Seen  string  `json:"seen"`
}

const (
	disk   = "one disk"
	memory = "memory, one backing store per replica"
)

// dir returns the directory for the files of a replica.
func (r *report) dir(t *testing.T, copy string) string {
	base := ""
	if r.medium == memory {
		base = "/dev/shm"
	}
	d, err := testreaper.MkdirTemp(base, "bench-"+copy+"-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(d) })
	return d
}

func median[T any](fs []T, of func(T) float64) float64 {
	var v []float64
	for _, f := range fs {
		v = append(v, of(f))
	}
	slices.Sort(v)
	return v[len(v)/2]
}

func iops(f figure) float64    { return f.IOPS }
func latency(f figure) float64 { return f.Latency }

func (r *report) add(what string, depth int, one, two []figure) {
	r.Rows = append(r.Rows, row{what, depth, one, two})
}

func (w *row) cells() []string {
	a, b := median(w.One, latency), median(w.Two, latency)
	x, y := median(w.One, iops), median(w.Two, iops)
	return []string{w.What, fmt.Sprint(w.Depth), fmt.Sprintf("%.0f", a), fmt.Sprintf("%.0f", b), fmt.Sprintf("%.2f", b/a),
		fmt.Sprintf("%.0f", x), fmt.Sprintf("%.0f", y), fmt.Sprintf("%.2f", y/x)}
}

// markdown returns the human-readable report.
func (r *report) markdown() string {
	var b strings.Builder
	load, _ := os.ReadFile("/proc/loadavg")
	fmt.Fprintf(&b,
		"Random 4 KiB writes, medians of %d alternating runs; load average at the end: %s\n",
		r.reps, strings.TrimSpace(string(load)))
	b.WriteString("| setup | depth | µs, 1 replica | µs, 2 replicas | ratio | IOPS, 1 replica | IOPS, 2 replicas | ratio " +
		"|\n|---|---|---|---|---|---|---|---|\n")
	for i := range r.Rows {
		b.WriteString("| " + strings.Join(r.Rows[i].cells(), " | ") + " |\n")
	}
	if len(r.Lines) > 0 {
		b.WriteString("\n| metric | value | goal | details |\n|---|---|---|---|\n")
		for _, l := range r.Lines {
			fmt.Fprintf(&b, "| %s | %.2f | %s | %s |\n", l.What, l.Value, l.Goal, l.Seen)
		}
	}
	if r.Commits != "" {
		fmt.Fprintf(&b, "\nA write and a flush over iSCSI, with both systems in one guest:\n```\n%s\n```\n",
			strings.TrimSpace(r.Commits))
	}
	return b.String()
}

func TestBench(t *testing.T) {
	r := &report{reps: *reps}
	for name, medium := range map[string]string{"disk": disk, "memory": memory} {
		r.medium = medium
		t.Run("ours "+name, func(t *testing.T) { ours(t, r) })
		t.Run("quorum "+name, func(t *testing.T) { quorum(t, r) })
	}
	t.Run("drbd", func(t *testing.T) { drbd(t, r) })
	t.Run("resync", func(t *testing.T) { resync(t, r) })
	t.Run("many", func(t *testing.T) { many(t, r) })
	text := r.markdown()
	fmt.Println(text)
	if *outFile != "" {
		if err := publish(*outFile, text); err != nil {
			t.Fatal(err)
		}
	}
	if *outJSON != "" {
		b, err := json.MarshalIndent(r, "", " ")
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(*outJSON, b, 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// publish puts the tables between the markers of a page.
func publish(path, text string) error {
	const begin, end = "<!-- bench -->\n", "<!-- /bench -->"
	if !filepath.IsAbs(path) {
		path = filepath.Join(os.Getenv("BENCH_ROOT"), path)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	head, rest, ok := strings.Cut(string(b), begin)
	_, tail, ok2 := strings.Cut(rest, end)
	if !ok || !ok2 {
		return fmt.Errorf("%s does not contain the markers %q and %q", path, strings.TrimSpace(begin), end)
	}
	return os.WriteFile(path, []byte(head+begin+text+end+tail), 0o644)
}
