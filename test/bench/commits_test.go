package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

// The floor is a fair limit only if every write reaches every replica.
func TestFloorReplicates(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "cc")
	dir := t.TempDir()
	const size = 8 << 20
	f, err := startFloor([]string{os.Args[0]}, dir, size)
	if err != nil {
		t.Fatal(err)
	}
	defer f.stop()
	client, before := newLibiscsi(dir), make([]byte, size)
	// The floor has no range locks, so concurrent writes must not overlap. The patterns are therefore
	// sequential, and the file is longer than the queue.
	for _, p := range []load.Pattern{{Write: true, Flush: true, Size: 4 << 10, Depth: 1},
		{Write: true, Flush: true, Size: 4 << 10, Depth: 16}, {Write: true, Size: 1 << 20, Depth: 1}} {
		r, cpu, err := withCPUTime(f.pids(), func(begin, end func()) (load.Result, error) {
			return client.run(t.Context(), f.target, p, nil, 0, 20*time.Millisecond, begin, end)
		})
		if err != nil || r.Quantile(0.5) <= 0 || cpu < 0 {
			t.Fatalf("%+v: median latency %v, CPU time %v, error %v", p, r.Quantile(0.5), cpu, err)
		}
		var replicas [3][]byte
		for i, name := range []string{"floor1", "floor2", "floor3"} {
			if replicas[i], err = os.ReadFile(filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(replicas[i], replicas[0]) || bytes.Equal(replicas[i], before) {
				t.Errorf("%+v: %s is unchanged or differs from the primary", p, name)
			}
		}
		before = replicas[0]
	}
}

// A goal applies to the median of the rounds' ratios, which here differs from the ratio of the medians.
func TestSummaryRow(t *testing.T) {
	t.Parallel()
	results := map[string]*series{
		srvBuild: {Samples: []sample{{IOPS: 20, CPU: 1, PeakRSS: 12, PSS: 10}, {IOPS: 100, CPU: 1, PeakRSS: 12, PSS: 10},
			{IOPS: 400, CPU: 1, PeakRSS: 12, PSS: 10}}},
		srvBaseline: {Samples: []sample{{IOPS: 10, CPU: 2, PeakRSS: 10, PSS: 10}, {IOPS: 100, CPU: 2, PeakRSS: 10, PSS: 10},
			{IOPS: 200, CPU: 2, PeakRSS: 10, PSS: 10}}},
	}
	got := summaryRow(commitRow{"row", manyCommitters, goal{srvBaseline, rate, 1.8}}, results)
	want := "| row |  | 2.00 (1.00-2.00) | 0.50 (0.50-0.50) | rate ≥ 1.80 of the baseline: met | 1.20, ≤ 1.1: missed | 1.00, ≤ 1.1: met |"
	if strings.TrimSpace(got) != want {
		t.Errorf("got  %swant %s", got, want)
	}
}
