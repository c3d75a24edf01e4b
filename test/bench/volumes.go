package main

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

// The columns of the volume benchmark.
const (
	srvVolume    = "volume"
	srvTwo       = "two replicas"
	srvThree     = "three replicas"
	srvChecksums = "checksums"
	srvEncrypted = "encrypted"
	srvSparse1G  = "sparse 1 GiB"
	srvSparse64G = "sparse 64 GiB"
	srvSparse1T  = "sparse 1 TiB"
	srvAIO       = "tgtd aio"    // uses direct I/O, but ignores flushes
	srvDirect    = "tgtd direct" // uses direct I/O, and flushes
	srvDRBDOne   = "DRBD, one"
	srvDRBDTwo   = "DRBD, two"
	srvFio       = "fio io_uring"

	earlier = ", earlier release" // suffix for the volumes of -beside
)

// volumeKind describes the volume of one column.
type volumeKind struct {
	name      string
	replicas  int
	checksums bool
	encrypted bool
	// sparse is the size of a volume that is not filled first, and is therefore only written to.
	sparse int64
}

var volumeKinds = []volumeKind{
	{name: srvVolume, replicas: 1},
	{name: srvTwo, replicas: 2},
	{name: srvThree, replicas: 3},
	{name: srvChecksums, replicas: 1, checksums: true},
	{name: srvEncrypted, replicas: 1, encrypted: true},
	{name: srvSparse1G, replicas: 3, sparse: 1 << 30},
	{name: srvSparse64G, replicas: 3, sparse: 64 << 30},
	{name: srvSparse1T, replicas: 3, sparse: 1 << 40},
}

// ratios lists the pairs of columns that are compared, besides each volume and its earlier release.
var ratios = [][2]string{{srvVolume, srvDefault}, {srvVolume, srvAIO}, {srvVolume, srvDirect}, {srvVolume, srvFio},
	{srvTwo, srvVolume}, {srvThree, srvVolume}, {srvChecksums, srvVolume}, {srvSparse64G, srvSparse1G}, {srvSparse1T, srvSparse1G},
	{srvSparse64G + earlier, srvSparse1G + earlier}, {srvSparse1T + earlier, srvSparse1G + earlier},
	{srvEncrypted, srvVolume}, {srvDRBDTwo, srvDRBDOne}}

// A commit is a write and then a flush. Each of the concurrent committers flushes after its own write.
var (
	oneCommitter   = load.Pattern{Write: true, Random: true, Flush: true, Size: 4 << 10, Depth: 1}
	manyCommitters = load.Pattern{Write: true, Random: true, Flush: true, Size: 4 << 10, Depth: 16}
)

// volumePatterns lists the additional rows of the volume benchmark.
var volumePatterns = []pattern{{"commit 4k qd1", oneCommitter}, {"commit 4k qd16", manyCommitters}}

// volumes benchmarks what users get from `lun create` in a running cluster. It compares that with
// tgtd (default, aio and direct), with fio running directly on a file of the same filesystem, and
// with an earlier release.
func volumes(args []string, w io.Writer) error {
	fl := flag.NewFlagSet("bench volumes", flag.ContinueOnError)
	o := options{}
	fl.DurationVar(&o.time, "time", 2*time.Second, "measured duration of each run")
	fl.DurationVar(&o.warm, "warm", time.Second, "warm-up time before each run, which is not measured")
	fl.IntVar(&o.reps, "reps", 5, "number of runs per row; the median is reported")
	fl.StringVar(&o.dir, "dir", "", "directory for the nodes and backing files (default: a new directory in $TMPDIR)")
	size := fl.Int64("size", 8192, "size of each filled volume in MiB; all columns together need twelve times as much space")
	rows := fl.String("rows", "4k|1M|discard", "run only the rows that match this regular expression")
	columns := fl.String("columns", ".", "measure only the targets that match this regular expression")
	sessions := fl.Int("sessions", 1, "number of sessions of our own client, each with the row's queue depth")
	bin := fl.String("programs", "bin", "directory that contains clusterd and clusteradm")
	before := fl.String("beside", "", "directory that contains the binaries of an earlier release, for comparison")
	profile := fl.String("timeouts", "normal", "profile of the nodes' timeouts: fast, normal or wan")
	drbdOne := fl.String("drbd-one", "", "DRBD device without a peer, which tgtd exports; its data is destroyed")
	drbdTwo := fl.String("drbd-two", "", "DRBD device with a peer, which tgtd exports; its data is destroyed")
	if err := fl.Parse(args); err != nil {
		return err
	}
	var err error
	if o.rows, err = regexp.Compile(*rows); err != nil {
		return fmt.Errorf("-rows: %w", err)
	}
	only, err := regexp.Compile(*columns)
	if err != nil {
		return fmt.Errorf("-columns: %w", err)
	}
	o.size = *size << 20
	dir, err := testreaper.MkdirTemp(o.dir, "bench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	g, err := startTgtd(dir)
	if err != nil {
		return err
	}
	defer func() { _ = g.stop() }()
	cells, err := peerCells(g, dir, o.size, only)
	if err != nil {
		return err
	}
	for i, d := range []struct{ name, path string }{{srvDRBDOne, *drbdOne}, {srvDRBDTwo, *drbdTwo}} {
		if d.path == "" {
			continue
		}
		c, err := g.cell(10+i, d.name, d.path, o.size)
		if err != nil {
			return err
		}
		cells = append(cells, c)
	}
	for k, p := range []struct{ dir, suffix string }{{*bin, ""}, {*before, earlier}} {
		if p.dir == "" {
			continue
		}
		c, err := startCluster(filepath.Join(dir, fmt.Sprint("c", k)), p.dir, *profile, "", k, 3)
		if err != nil {
			return err
		}
		defer c.stop()
		own, err := volumeCells(c, p.suffix, o.size, only)
		if err != nil {
			return err
		}
		cells = append(cells, own...)
	}
	client := newLibiscsi(dir)
	for _, c := range cells {
		c.t.Sessions, c.libiscsi = *sessions, client
	}
	return compare(context.Background(), &o, cells, w)
}

// peerCells returns the selected columns of tgtd and fio.
func peerCells(g *tgtd, dir string, size int64, only *regexp.Regexp) (cells []*cell, err error) {
	stores := map[string][]string{srvAIO: {"--bstype", "aio"}, srvDirect: {"--bsoflags", "direct"}}
	for i, name := range []string{srvDefault, srvAIO, srvDirect, srvFio} {
		if !only.MatchString(name) {
			continue
		}
		path := filepath.Join(dir, strings.ReplaceAll(name, " ", "-"))
		if err := fill(path, size); err != nil {
			return nil, err
		}
		if name == srvFio {
			cells = append(cells, &cell{name: name, file: path})
			continue
		}
		c, err := g.cell(i+1, name, path, size, stores[name]...)
		if err != nil {
			return nil, err
		}
		cells = append(cells, c)
	}
	return cells, nil
}

// cell exports a file or a device with the given options for its backing store, and returns its column.
func (g *tgtd) cell(tid int, name, path string, size int64, store ...string) (*cell, error) {
	iqn := "iqn.2026-01.org.blockhouse:" + filepath.Base(path)
	return &cell{name: name, pids: func() []int { return []int{g.pid()} },
		t: load.Target{Portal: g.portal, IQN: iqn, LUN: 1, Size: size}}, g.target(tid, iqn, path, nil, store...)
}

// volumeCells creates the selected volumes in a cluster.
func volumeCells(c *cluster, suffix string, size int64, only *regexp.Regexp) (cells []*cell, err error) {
	for i, v := range volumeKinds {
		x := &cell{name: v.name + suffix, pids: c.workers, sparse: v.sparse > 0}
		if !only.MatchString(x.name) || v.encrypted && suffix == earlier { // release 0.2.0 cannot encrypt
			continue
		}
		if x.t, err = c.volume(i+1, v, cmp.Or(v.sparse, size)); err != nil {
			return nil, err
		}
		for n := 2; n <= v.replicas; n++ {
			x.others = append(x.others, fmt.Sprintf("%s.%d:3260", c.net, n))
		}
		cells = append(cells, x)
	}
	return cells, nil
}

// cell is one column: a target, or a file for fio.
type cell struct {
	name     string
	t        load.Target
	pids     func() []int
	file     string
	sparse   bool
	client   *load.Client
	libiscsi *libiscsi
	others   []string // portals of the nodes with the other replicas
}

func compare(ctx context.Context, o *options, cells []*cell, w io.Writer) (err error) {
	for _, c := range cells {
		if c.file != "" {
			continue
		}
		if c.client, err = load.Open(ctx, c.t); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		defer func() { _ = c.client.Close() }()
		if c.sparse {
			continue
		}
		fill := func(*cell, context.Context, *options, *series) error { return c.client.Fill(ctx) }
		if err := c.patiently(ctx, o, nil, fill); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	if err := discardEmpty(ctx, o, cells, w); err != nil {
		return err
	}
	for _, row := range slices.Concat(patterns, volumePatterns) {
		for _, by := range clients {
			name := row.name + by.name
			if !o.rows.MatchString(name) {
				continue
			}
			all := map[string]*series{}
			for i := range o.reps {
				for k := range cells {
					c := cells[(k+i)%len(cells)] // rotate, so that no column is always first
					if c.file != "" && by.name != "" || c.sparse && !row.p.Write || c.name == srvAIO && row.p.Flush {
						continue
					}
					s := all[c.name]
					if s == nil {
						s = &series{Row: name, Pattern: row.p, Server: c.name, Sessions: c.t.Sessions}
						all[c.name] = s
					}
					syscall.Sync() // otherwise a column that flushes pays for the writes of the previous ones
					if err := c.patiently(ctx, o, s, by.run); err != nil {
						return fmt.Errorf("%s, %s: %w", name, c.name, err)
					}
				}
			}
			show(w, name, cells, all)
		}
	}
	return nil
}

// discardEmpty measures the discard of the 64 GiB volumes, before anything is written to them.
func discardEmpty(ctx context.Context, o *options, cells []*cell, w io.Writer) error {
	const row = "discard empty"
	cells = slices.DeleteFunc(slices.Clone(cells), func(c *cell) bool {
		return !strings.HasPrefix(c.name, srvSparse64G) || !o.rows.MatchString(row)
	})
	perGiB := make([][]time.Duration, len(cells))
	for range o.reps {
		for i, c := range cells {
			took, err := c.client.Discard(ctx)
			if err != nil {
				return fmt.Errorf("%s, %s: %w", row, c.name, err)
			}
			perGiB[i] = append(perGiB[i], took/time.Duration(c.t.Size>>30))
		}
	}
	for i, c := range cells {
		fmt.Fprintf(w, "%-18s %s: %.1f ms per GiB\n", row, c.name, us(median(perGiB[i]))/1000)
	}
	return nil
}

// clients lists the load generators: ours and libiscsi.
var clients = []struct {
	name string // suffix of the row name
	run  func(*cell, context.Context, *options, *series) error
}{{"", (*cell).run}, {", libiscsi", (*cell).runLibiscsi}}

// patiently retries a pattern that fails, because on a busy machine a volume may temporarily move
// to another node.
func (c *cell) patiently(ctx context.Context, o *options, s *series,
	run func(*cell, context.Context, *options, *series) error) error {
	err := run(c, ctx, o, s)
	for range 3 {
		if err == nil || c.client == nil {
			break
		}
		time.Sleep(5 * time.Second)
		if err = c.again(ctx); err == nil {
			err = run(c, ctx, o, s)
		}
	}
	return err
}

// show prints the result of each column of a row, and the ratios between columns.
func show(w io.Writer, row string, cells []*cell, all map[string]*series) {
	pairs := slices.Clone(ratios)
	for _, c := range cells {
		if s := all[c.name]; s != nil {
			fmt.Fprintln(w, s.line())
			pairs = append(pairs, [2]string{c.name, c.name + earlier})
		}
	}
	for _, pair := range pairs {
		a, b := all[pair[0]], all[pair[1]]
		if a == nil || b == nil {
			continue
		}
		x, y := a.mid(), b.mid()
		fmt.Fprintf(w, "%-18s %s : %s: IOPS %.2f, CPU time per command %.2f", row, pair[0], pair[1],
			x.IOPS/y.IOPS, x.CPU/max(y.CPU, 0.01))
		if y.P50 > 0 {
			fmt.Fprintf(w, ", median latency %.2f", us(x.P50)/us(y.P50))
		}
		fmt.Fprintln(w)
	}
}

func (c *cell) run(ctx context.Context, o *options, s *series) error {
	if c.file != "" {
		return c.fio(ctx, o, s)
	}
	return c.record(s, func(begin, end func()) (load.Result, error) {
		return c.client.Run(ctx, s.Pattern, o.warm, o.time, begin, end)
	})
}

func (c *cell) runLibiscsi(ctx context.Context, o *options, s *series) error {
	return c.record(s, func(begin, end func()) (load.Result, error) {
		return c.libiscsi.run(ctx, c.t, s.Pattern, nil, o.warm, o.time, begin, end)
	})
}

// record adds the result of run to s.
func (c *cell) record(s *series, run func(begin, end func()) (load.Result, error)) error {
	r, cpu, err := withCPUTime(c.pids(), run)
	if err == nil {
		s.add(&r, cpu)
	}
	return err
}

// again opens a new session to the next node that has a replica.
func (c *cell) again(ctx context.Context) error {
	_ = c.client.Close()
	if len(c.others) > 0 {
		c.t.Portal, c.others = c.others[0], append(c.others[1:], c.t.Portal)
	}
	client, err := load.Open(ctx, c.t)
	if err != nil {
		return err
	}
	c.client = client
	return nil
}

// fio runs the same pattern directly on the file, without a target.
func (c *cell) fio(ctx context.Context, o *options, s *series) error {
	prog, err := testproc.Find("fio")
	if err != nil {
		return err
	}
	rw := map[[2]bool]string{{false, false}: "read", {true, false}: "write", {false, true}: "randread",
		{true, true}: "randwrite"}[[2]bool{s.Pattern.Write, s.Pattern.Random}]
	flushEvery, jobs, depth := "0", 1, s.Pattern.Depth
	if s.Pattern.Flush { // each committer is a job, so that it flushes after its own write
		flushEvery, jobs, depth = "1", depth, 1
	}
	out, err := exec.CommandContext(ctx, prog, "--name=x", "--fdatasync="+flushEvery, "--norandommap", "--randrepeat=0",
		"--filename="+c.file, "--direct=1", "--ioengine=io_uring", "--numjobs="+strconv.Itoa(jobs), "--group_reporting",
		"--rw="+rw, "--bs="+strconv.Itoa(s.Pattern.Size), "--iodepth="+strconv.Itoa(depth), "--time_based",
		fmt.Sprintf("--runtime=%dms", o.time.Milliseconds()), "--output-format=json").Output()
	if err != nil {
		return fmt.Errorf("fio: %w", err)
	}
	type side struct {
		IOPS float64 `json:"iops"`
		Lat  struct {
			P map[string]float64 `json:"percentile"`
		} `json:"clat_ns"`
	}
	var f struct {
		Jobs []struct {
			Read, Write side
			Usr         float64 `json:"usr_cpu"`
			Sys         float64 `json:"sys_cpu"`
		}
	}
	if err := json.Unmarshal(out, &f); err != nil || len(f.Jobs) != 1 {
		return fmt.Errorf("fio: %w: %s", err, out)
	}
	x := f.Jobs[0].Read
	if s.Pattern.Write {
		x = f.Jobs[0].Write
	}
	s.Samples = append(s.Samples, sample{IOPS: x.IOPS, MBs: x.IOPS * float64(s.Pattern.Size) / 1e6,
		P50: time.Duration(x.Lat.P["50.000000"]), P99: time.Duration(x.Lat.P["99.000000"]),
		CPU: (f.Jobs[0].Usr + f.Jobs[0].Sys) * float64(jobs) / 100 * 1e6 / x.IOPS})
	return nil
}
