package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

// sample is one run.
type sample struct {
	IOPS float64       `json:"iops"`
	MBs  float64       `json:"mb_per_s"` // 10^6 bytes
	P50  time.Duration `json:"p50_ns"`
	P99  time.Duration `json:"p99_ns"`
	CPU  float64       `json:"cpu_us_per_io"` // of the target's process
	// PeakRSS and PSS are the memory of the target's processes in bytes. Only the commit benchmark sets them.
	PeakRSS int64 `json:"-"`
	PSS     int64 `json:"-"`
}

// series holds the samples of one row for one server in one variant.
type series struct {
	Row      string       `json:"row"`
	Pattern  load.Pattern `json:"pattern"`
	Server   string       `json:"server"`
	Sessions int          `json:"sessions"`
	Digests  bool         `json:"digests"`
	Samples  []sample     `json:"samples"`
}

func (s *series) add(r *load.Result, cpu time.Duration) {
	s.Samples = append(s.Samples, sample{
		IOPS: float64(r.IOs) / r.Took.Seconds(), MBs: float64(r.Bytes) / 1e6 / r.Took.Seconds(),
		P50: r.Quantile(0.5), P99: r.Quantile(0.99), CPU: float64(cpu.Nanoseconds()) / 1e3 / float64(r.IOs),
	})
}

func median[T float64 | time.Duration](v []T) T {
	if len(v) == 0 {
		return 0
	}
	v = slices.Sorted(slices.Values(v))
	return v[len(v)/2]
}

func pick[T any](s *series, f func(*sample) T) (out []T) {
	for i := range s.Samples {
		out = append(out, f(&s.Samples[i]))
	}
	return out
}

// mid returns the median of each value over the runs.
func (s *series) mid() sample {
	return sample{
		IOPS: median(pick(s, func(x *sample) float64 {
			return x.IOPS
		})), MBs: median(pick(s, func(x *sample) float64 { return x.MBs })),
		P50: median(pick(s, func(x *sample) time.Duration {
			return x.P50
		})), P99: median(pick(s, func(x *sample) time.Duration { return x.P99 })),
		CPU: median(pick(s, func(x *sample) float64 { return x.CPU })),
	}
}

func (s *series) spread() (lo, hi float64) {
	v := pick(s, func(x *sample) float64 { return x.IOPS })
	return slices.Min(v), slices.Max(v)
}

func us(d time.Duration) float64 { return float64(d.Nanoseconds()) / 1e3 }

func (s *series) line() string {
	m := s.mid()
	lo, hi := s.spread()
	return fmt.Sprintf("%-18s %d session(s) digests %-5v %-16s %8.0f IOPS (%.0f-%.0f) %8.1f MB/s p50 %8.0f us p99 %8.0f us cpu %7.1f us/io",
		s.Row, s.Sessions, s.Digests, s.Server, m.IOPS, lo, hi, m.MBs, us(m.P50), us(m.P99), m.CPU)
}

// cross is a result from iscsi-perf.
type cross struct {
	Row    string  `json:"row"`
	Server string  `json:"server"`
	IOPS   float64 `json:"iops"`
}

type report struct {
	Commit     string    `json:"commit"`
	Date       time.Time `json:"date"`
	Machine    string    `json:"machine"`
	LoadBefore string    `json:"load_before"`
	LoadAfter  string    `json:"load_after"`
	Command    string    `json:"command"`
	Series     []*series `json:"series"`
	Cross      []cross   `json:"iscsi_perf"`
	Verdicts   []verdict `json:"verdicts"`
	Notes      []string  `json:"notes,omitempty"`
}

func newReport(o *options) *report {
	out, err := exec.Command("git", "describe", "--always", "--dirty", "--abbrev=12").Output()
	if err != nil {
		out = []byte("unknown")
	}
	return &report{
		Commit: strings.TrimSpace(string(out)), Date: time.Now().UTC().Truncate(time.Second), LoadBefore: loadAverage(),
		Machine: fmt.Sprintf("%d CPUs, %s/%s", runtime.NumCPU(), runtime.GOOS, runtime.GOARCH),
		Command: fmt.Sprintf("%d runs of %v per cell, files of %d MiB in the page cache", o.reps, o.time, o.size>>20),
	}
}

func (r *report) series(row string, p load.Pattern, server string, sessions int, digests bool) *series {
	s := &series{Row: row, Pattern: p, Server: server, Sessions: sessions, Digests: digests}
	r.Series = append(r.Series, s)
	return s
}

func (r *report) find(row, server string, sessions int, digests bool) *series {
	for _, s := range r.Series {
		if s.Row == row && s.Server == server && s.Sessions == sessions && s.Digests == digests && len(s.Samples) > 0 {
			return s
		}
	}
	return nil
}

// verdict is a goal and the measured result.
type verdict struct {
	Row  string  `json:"row"`
	What string  `json:"what"`
	Got  float64 `json:"got"`
	Goal float64 `json:"goal"`
	Most bool    `json:"at_most"` // the goal is an upper bound
	OK   bool    `json:"ok"`
}

// sessionsNoise allows for measurement noise. The ratio with four sessions counts as no worse than
// the ratio with one session if it is at least this fraction of it.
const sessionsNoise = 0.9

func (r *report) judge() {
	r.Verdicts = nil
	for _, row := range patterns {
		p := row.p
		o, d, t := r.find(row.name, srvOurs, 1, false), r.find(row.name, srvDefault, 1, false),
			r.find(row.name, srvTuned, 1, false)
		if o == nil {
			continue
		}
		least := func(what string, got, goal float64) {
			r.Verdicts = append(r.Verdicts, verdict{row.name, what, got, goal, false, got >= goal})
		}
		most := func(what string, got, goal float64) {
			r.Verdicts = append(r.Verdicts, verdict{row.name, what, got, goal, true, got <= goal})
		}
		om := o.mid()
		goal := 1.2
		switch {
		case p.Size == 4<<10 && p.Depth > 1 && p.Write:
			goal = 1.5
		case p.Size == 4<<10 && p.Depth > 1, p.Size > 4<<10 && p.Write:
			goal = 2
		}
		if d != nil {
			dm := d.mid()
			least("IOPS : tgtd default", om.IOPS/dm.IOPS, goal)
			most("CPU : tgtd default", om.CPU/dm.CPU, 0.4)
			most("p99 : tgtd default", us(om.P99)/us(dm.P99), 1)
		}
		if t != nil {
			tm := t.mid()
			if p.Size > 4<<10 && p.Write {
				least("IOPS : tgtd tuned", om.IOPS/tm.IOPS, 1.2)
			}
			most("p99 : tgtd tuned", us(om.P99)/us(tm.P99), 1)
		}
		if x := r.find(row.name, srvOurs, 1, true); x != nil {
			least("IOPS with digests : without", x.mid().IOPS/om.IOPS, 0.85)
			if y := r.find(row.name, srvDefault, 1, true); y != nil {
				most("p99 : tgtd default, digests", us(x.mid().P99)/us(y.mid().P99), 1)
			}
		}
		if x, y := r.find(row.name, srvOurs, 4, false), r.find(row.name, srvDefault, 4, false); x != nil && y != nil && d != nil {
			least("IOPS : tgtd default, 4 sessions", x.mid().IOPS/y.mid().IOPS, goal)
			least("IOPS : tgtd default, 4 sessions, no worse than with 1", x.mid().IOPS/y.mid().IOPS,
				sessionsNoise*om.IOPS/d.mid().IOPS)
			most("p99 : tgtd default, 4 sessions", us(x.mid().P99)/us(y.mid().P99), 1)
		}
	}
}

// markdown returns the table and a summary of which goals were met.
func (r *report) markdown() string {
	var b strings.Builder
	fmt.Fprintf(&b, "Commit %s, %s, %s; load average %s before and %s after. %s. Initiator and target share the CPUs.\n",
		r.Commit, r.Date.Format(time.RFC3339), r.Machine, r.LoadBefore, r.LoadAfter, r.Command)
	fmt.Fprintln(&b,
		"Medians; IOPS also as (minimum-maximum). The last three columns are ratios ours : tgtd default, and IOPS ours : tgtd tuned.")
	fmt.Fprintln(&b)
	fmt.Fprintln(&b,
		"| load | sessions | digests | server | IOPS | MB/s | p50 µs | p99 µs | CPU µs/IO | IOPS : default | CPU : "+
			"default | IOPS : tuned |")
	fmt.Fprintln(&b, "|---|---|---|---|---|---|---|---|---|---|---|---|")
	for _, s := range r.Series {
		if len(s.Samples) == 0 {
			continue
		}
		m := s.mid()
		lo, hi := s.spread()
		ratio := []string{"", "", ""}
		if strings.HasPrefix(s.Server, srvOurs) {
			if d := r.find(s.Row, srvDefault, s.Sessions, s.Digests); d != nil {
				ratio[0], ratio[1] = fmt.Sprintf("%.2f", m.IOPS/d.mid().IOPS), fmt.Sprintf("%.2f", m.CPU/d.mid().CPU)
			}
			if t := r.find(s.Row, srvTuned, s.Sessions, s.Digests); t != nil {
				ratio[2] = fmt.Sprintf("%.2f", m.IOPS/t.mid().IOPS)
			}
		}
		on := map[bool]string{true: "on", false: "off"}[s.Digests]
		fmt.Fprintf(&b, "| %s | %d | %s | %s | %.0f (%.0f-%.0f) | %.1f | %.0f | %.0f | %.1f | %s |\n", s.Row,
			s.Sessions, on, s.Server, m.IOPS, lo, hi, m.MBs, us(m.P50), us(m.P99), m.CPU, strings.Join(ratio, " | "))
	}
	if len(r.Cross) > 0 {
		fmt.Fprintln(&b, "\nCross-check by libiscsi's iscsi-perf (reads only, no digests, one session), median of 3, IOPS: ")
		for _, c := range r.Cross {
			fmt.Fprintf(&b, "- %s, %s: %.0f\n", c.Row, c.Server, c.IOPS)
		}
	}
	met := 0
	for _, v := range r.Verdicts {
		if v.OK {
			met++
		}
	}
	fmt.Fprintf(&b, "\nGoals: %d of %d met.", met, len(r.Verdicts))
	if met < len(r.Verdicts) {
		fmt.Fprintf(&b, " Missed:\n\n| load | metric | result | goal |\n|---|---|---|---|\n")
	} else {
		fmt.Fprintln(&b)
	}
	for _, v := range r.Verdicts {
		if !v.OK {
			fmt.Fprintf(&b, "| %s | %s | %.2f | %s %.2f |\n", v.Row, v.What, v.Got,
				map[bool]string{true: "≤", false: "≥"}[v.Most], v.Goal)
		}
	}
	for _, n := range r.Notes {
		fmt.Fprintf(&b, "\nNote: %s.\n", n)
	}
	return b.String()
}

const (
	markBegin = "<!-- bench-target begin: written by make bench-target -->\n"
	markEnd   = "<!-- bench-target end -->\n"
)

// splice puts text between the markers of a page. It creates the page if it is empty.
func splice(page, text string) (string, error) {
	if page == "" {
		return "# Speed of the target\n\n" + markBegin + text + markEnd, nil
	}
	i := strings.Index(page, markBegin)
	j := strings.Index(page, markEnd)
	if i < 0 || j < i {
		return "", fmt.Errorf("the page does not contain the marker lines %q and %q", strings.TrimSpace(markBegin),
			strings.TrimSpace(markEnd))
	}
	return page[:i] + markBegin + text + page[j:], nil
}

// publish prints the table and writes the files.
func (r *report) publish(o *options, w io.Writer) error {
	r.judge()
	text := r.markdown()
	fmt.Fprintln(w, "\n"+text)
	if o.out != "" {
		page, err := os.ReadFile(o.out)
		if err != nil && !os.IsNotExist(err) {
			return err
		}
		s, err := splice(string(page), text)
		if err != nil {
			return fmt.Errorf("write %s: %w", o.out, err)
		}
		if err := os.WriteFile(o.out, []byte(s), 0o644); err != nil {
			return err
		}
	}
	if o.json != "" {
		b, err := json.MarshalIndent(r, "", " ")
		if err != nil {
			return err
		}
		if err := os.WriteFile(o.json, append(b, '\n'), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func fetch(url, path string) error {
	resp, err := http.Get(url)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(f, resp.Body)
	return err
}
