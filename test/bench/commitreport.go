package main

import (
	"fmt"
	"io"
	"slices"
	"time"
)

// metric is a figure of a run.
type metric struct {
	name        string
	of          func(*sample) float64
	lowerIsGood bool
}

var (
	rate    = metric{"rate", func(s *sample) float64 { return s.IOPS }, false}
	cpuUse  = metric{"CPU time", func(s *sample) float64 { return s.CPU }, true}
	latency = metric{"median latency", func(s *sample) float64 { return us(s.P50) }, true}
	peakRSS = metric{"peak RSS", func(s *sample) float64 { return float64(s.PeakRSS) }, true}
	pss     = metric{"PSS", func(s *sample) float64 { return float64(s.PSS) }, true}
)

// goal is a bound on the ratio of the build to another column.
type goal struct {
	column string
	metric metric
	bound  float64
}

// memoryGoals apply to every row.
var memoryGoals = []goal{{srvBaseline, peakRSS, 1.1}, {srvBaseline, pss, 1.1}}

// quartiles holds the lower quartile, the median and the upper quartile of some ratios.
type quartiles struct{ low, median, high float64 }

func quartilesOf(v []float64) quartiles {
	v = slices.Sorted(slices.Values(v))
	return quartiles{v[len(v)/4], median(v), v[len(v)*3/4]}
}

// String returns the median and, in parentheses, the quartiles.
func (q quartiles) String() string { return fmt.Sprintf("%.2f (%.2f-%.2f)", q.median, q.low, q.high) }

// ratio divides each run of a by the run of b in the same round, so that slow changes of the
// machine's speed cancel out.
func (m metric) ratio(a, b *series) quartiles {
	ratios := pick(a, m.of)
	for i := range ratios {
		ratios[i] /= m.of(&b.Samples[i])
	}
	return quartilesOf(ratios)
}

// check returns the ratio to which the goal applies, and whether it meets the goal.
func (g goal) check(results map[string]*series) (quartiles, bool) {
	q := g.metric.ratio(results[srvBuild], results[g.column])
	if g.metric.lowerIsGood {
		return q, q.median <= g.bound
	}
	return q, q.median >= g.bound
}

// commitLine returns the absolute figures of one column. The memory is the sum over its processes.
func commitLine(s *series) string {
	m := s.mid()
	line := fmt.Sprintf("%-16s %-8s ", s.Row, s.Server)
	if s.Pattern.Depth == 0 {
		line += fmt.Sprintf("CPU %.1f%% of a core", 100*m.CPU/us(time.Second))
	} else {
		lo, hi := s.spread()
		line += fmt.Sprintf("%6.0f/s (%.0f-%.0f), p50 %.0f us, p99 %.0f us, CPU %.0f us per operation", m.IOPS, lo, hi,
			us(m.P50), us(m.P99), m.CPU)
	}
	return line + fmt.Sprintf(", peak RSS %.0f MiB, PSS %.0f MiB", slices.Max(pick(s, peakRSS.of))/(1<<20),
		median(pick(s, pss.of))/(1<<20))
}

// printRatios prints how the columns of a row compare.
func printRatios(w io.Writer, row commitRow, results map[string]*series) {
	metrics := []metric{cpuUse}
	if row.p.Depth > 0 {
		metrics = []metric{rate, latency, cpuUse}
	}
	for _, pair := range [][2]string{{srvBuild, srvBaseline}, {srvBuild, srvFloor}, {srvBaseline, srvFloor}} {
		a, b := results[pair[0]], results[pair[1]]
		if b == nil {
			continue
		}
		fmt.Fprintf(w, "%-16s %s : %s", row.name, pair[0], pair[1])
		for _, m := range metrics {
			fmt.Fprintf(w, ", %s %v", m.name, m.ratio(a, b))
		}
		fmt.Fprintln(w)
	}
}

const summaryHeader = "| work | rate, of the floor | rate, of the baseline | CPU time, of the baseline | goal | " +
	"peak RSS, of the baseline | PSS, of the baseline |\n|---|---|---|---|---|---|---|\n"

// summaryRow returns the row of the final table.
func summaryRow(row commitRow, results map[string]*series) string {
	ratio := func(m metric, column string) string {
		if results[column] == nil || m.name == rate.name && row.p.Depth == 0 {
			return ""
		}
		return m.ratio(results[srvBuild], results[column]).String()
	}
	verdict := map[bool]string{true: "met", false: "missed"}
	g := row.goal
	_, met := g.check(results)
	line := fmt.Sprintf("| %s | %s | %s | %s | %s %s %.2f of the %s: %s |", row.name, ratio(rate, srvFloor),
		ratio(rate, srvBaseline), ratio(cpuUse, srvBaseline), g.metric.name,
		map[bool]string{true: "≤", false: "≥"}[g.metric.lowerIsGood], g.bound, g.column, verdict[met])
	for _, g := range memoryGoals {
		q, met := g.check(results)
		line += fmt.Sprintf(" %.2f, ≤ %.1f: %s |", q.median, g.bound, verdict[met])
	}
	return line + "\n"
}
