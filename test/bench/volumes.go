package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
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

	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

// The configurations that the volume benchmark compares.
const (
	srvVolume    = "volume"
	srvTwo       = "two replicas"
	srvThree     = "three replicas"
	srvOldVolume = "volume, earlier release"
	srvOldTwo    = "two replicas, earlier release"
	srvOldThree  = "three replicas, earlier release"
	srvAIO       = "tgtd aio"
	srvFio       = "fio io_uring"
)

// halfway lists the additional rows of the volume benchmark. The cost of a second replica is
// reported at this queue depth.
var halfway = []pattern{
	{"randread 4k qd16", load.Pattern{Random: true, Size: 4 << 10, Depth: 16}},
	{"randwrite 4k qd16", load.Pattern{Write: true, Random: true, Size: 4 << 10, Depth: 16}},
}

// volumes benchmarks what users get from `lun create` in a running cluster. It compares that with
// tgtd (default and aio), with fio running directly on a file of the same filesystem, and with an
// earlier release.
func volumes(args []string, w io.Writer) error {
	fl := flag.NewFlagSet("bench volumes", flag.ContinueOnError)
	o := options{}
	fl.DurationVar(&o.time, "time", time.Second, "measured duration of each run")
	fl.DurationVar(&o.warm, "warm", 150*time.Millisecond, "warm-up time before each run, which is not measured")
	fl.IntVar(&o.reps, "reps", 5, "number of runs per row; the median is reported")
	fl.StringVar(&o.dir, "dir", "", "directory for the nodes and backing files (default: a new directory in $TMPDIR)")
	size := fl.Int64("size", 512, "size of each volume in MiB")
	rows := fl.String("rows", "4k", "run only the rows that match this regular expression")
	columns := fl.String("columns", ".", "measure only the targets that match this regular expression")
	bin := fl.String("programs", "bin", "directory that contains clusterd and clusteradm")
	before := fl.String("beside", "", "directory that contains the binaries of an earlier release, for comparison")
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
	dir, err := os.MkdirTemp(o.dir, "bench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	ctx := context.Background()

	g, err := startTgtd(dir)
	if err != nil {
		return err
	}
	defer func() { _ = g.stop() }()
	cells := []*cell{}
	for i, s := range []string{srvDefault, srvAIO, srvFio} {
		path := filepath.Join(dir, strings.ReplaceAll(s, " ", "-"))
		if err := fill(path, o.size); err != nil {
			return err
		}
		if s == srvFio {
			cells = append(cells, &cell{name: s, file: path})
			continue
		}
		iqn := "iqn.2026-01.org.blockhouse:" + filepath.Base(path)
		if err := g.target(i+1, iqn, path, nil, []string{"rdwr", "aio"}[i]); err != nil {
			return err
		}
		cells = append(cells, &cell{name: s, pids: func() []int { return []int{g.pid()} },
			t: load.Target{Portal: g.portal, IQN: iqn, LUN: 1, Size: o.size}})
	}
	for k, p := range []struct {
		dir   string
		names []string // column names for one, two and three replicas
	}{
		{*bin, []string{srvVolume, srvTwo, srvThree}},
		{*before, []string{srvOldVolume, srvOldTwo, srvOldThree}},
	} {
		if p.dir == "" {
			continue
		}
		c, err := startCluster(filepath.Join(dir, fmt.Sprint("c", k)), p.dir, k, len(p.names))
		if err != nil {
			return err
		}
		defer c.stop()
		for n, name := range p.names {
			t, err := c.volume(fmt.Sprint("v", n+1), n+1, o.size)
			if err != nil {
				return err
			}
			x := &cell{name: name, t: t, pids: c.workers}
			for i := range n {
				x.others = append(x.others, fmt.Sprintf("%s.%d:3260", c.net, i+2))
			}
			cells = append(cells, x)
		}
	}
	cells = slices.DeleteFunc(cells, func(c *cell) bool { return !only.MatchString(c.name) })
	return compare(ctx, &o, cells, w)
}

// cell is one column: a target, or a file for fio.
type cell struct {
	name   string
	t      load.Target
	pids   func() []int
	file   string
	client *load.Client
	others []string // portals of the nodes with the other replicas
}

func compare(ctx context.Context, o *options, cells []*cell, w io.Writer) (err error) {
	for _, c := range cells {
		if c.file != "" {
			continue
		}
		c.t.Sessions = 1
		if c.client, err = load.Open(ctx, c.t); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		defer func() { _ = c.client.Close() }()
		fill := func(*cell, context.Context, *options, *series) error { return c.client.Fill(ctx) }
		if err := c.patiently(ctx, o, nil, fill); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	for _, row := range slices.Concat(patterns, halfway) {
		for _, by := range clients {
			name := row.name + by.name
			if !o.rows.MatchString(name) {
				continue
			}
			all := map[string]*series{}
			for i := range o.reps {
				for k := range cells {
					c := cells[(k+i)%len(cells)] // rotate, so that no column is always first
					if c.file != "" && by.name != "" {
						continue
					}
					s := all[c.name]
					if s == nil {
						s = &series{Row: name, Pattern: row.p, Server: c.name, Sessions: 1}
						all[c.name] = s
					}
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

// clients lists the load generators: ours and libiscsi's.
var clients = []struct {
	name string // suffix of the row name
	run  func(*cell, context.Context, *options, *series) error
}{{"", (*cell).run}, {", libiscsi", (*cell).libiscsi}}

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
	for _, c := range cells {
		if s := all[c.name]; s != nil {
			fmt.Fprintln(w, s.line())
		}
	}
	for _, pair := range [][2]string{{srvVolume, srvDefault}, {srvVolume, srvAIO}, {srvVolume, srvFio},
		{srvVolume, srvOldVolume}, {srvTwo, srvOldTwo}, {srvThree, srvOldThree}, {srvThree, srvTwo}} {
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
	var before, after time.Duration
	var errs [2]error
	r, err := c.client.Run(ctx, s.Pattern, o.warm, o.time, func() {
		before, errs[0] = cpuTimes(c.pids())
	}, func() { after, errs[1] = cpuTimes(c.pids()) })
	if err := errors.Join(err, errs[0], errs[1]); err != nil {
		return err
	}
	if r.IOs == 0 {
		return fmt.Errorf("no command completed in %v", r.Took)
	}
	s.add(&r, after-before)
	return nil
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

func cpuTimes(pids []int) (sum time.Duration, err error) {
	for _, p := range pids {
		d, e := cpuTime(p)
		sum, err = sum+d, errors.Join(err, e)
	}
	return sum, err
}

// fio runs the same pattern directly on the file, without a target.
func (c *cell) fio(ctx context.Context, o *options, s *series) error {
	prog, err := testproc.Find("fio")
	if err != nil {
		return err
	}
	rw := map[[2]bool]string{{false, false}: "read", {true, false}: "write", {false, true}: "randread",
		{true, true}: "randwrite"}[[2]bool{s.Pattern.Write, s.Pattern.Random}]
	out, err := exec.CommandContext(ctx, prog, "--name=x", "--filename="+c.file, "--direct=1", "--ioengine=io_uring",
		"--rw="+rw, "--bs="+strconv.Itoa(s.Pattern.Size), "--iodepth="+strconv.Itoa(s.Pattern.Depth), "--time_based",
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
		CPU: (f.Jobs[0].Usr + f.Jobs[0].Sys) / 100 * 1e6 / x.IOPS})
	return nil
}

// cluster is a cluster of real clusterd processes.
type cluster struct {
	bin, dir, net string
	cmds          []*exec.Cmd
}

// startCluster creates a cluster of n nodes on dedicated loopback addresses.
func startCluster(dir, bin string, k, n int) (_ *cluster, err error) {
	c := &cluster{bin: bin, dir: dir, net: fmt.Sprintf("127.%d.%d", 100+k, 1+os.Getpid()%250)}
	defer func() {
		if err != nil {
			c.stop()
		}
	}()
	for i := 1; i <= n; i++ {
		if err := c.start(i); err != nil {
			return nil, err
		}
	}
	if _, err := c.adm(1, "init", "bench"); err != nil {
		return nil, err
	}
	for i := 2; i <= n; i++ {
		t, err := c.adm(1, "token", "create", "-q")
		if err != nil {
			return nil, err
		}
		if _, err := c.adm(i, "join", strings.TrimSpace(t)+"@"+c.net+".1:7420"); err != nil {
			return nil, err
		}
	}
	if _, err := c.adm(1, "target", "create", c.iqn()); err != nil {
		return nil, err
	}
	_, err = c.adm(1, "acl", "open", c.iqn())
	return c, err
}

func (c *cluster) iqn() string { return "iqn.2026-01.org.blockhouse:volumes" }

func (c *cluster) node(i int) string { return filepath.Join(c.dir, fmt.Sprint("n", i)) }

func (c *cluster) start(i int) error {
	d := c.node(i)
	if err := errors.Join(os.MkdirAll(d+"/data", 0o700), os.MkdirAll(d+"/run", 0o700)); err != nil {
		return err
	}
	conf := fmt.Sprintf("name = \"n%d\"\ndata_dir = %q\nrun_dir = %q\n[listen]\n", i, d+"/data", d+"/run")
	for j, l := range []string{"api", "raft", "gossip"} {
		conf += fmt.Sprintf("%s = \"%s.%d:%d\"\n", l, c.net, i, 7420+j)
	}
	conf += fmt.Sprintf("iscsi = [\"%s.%d:3260\"]\n", c.net, i)
	if err := os.WriteFile(d+"/clusterd.toml", []byte(conf), 0o600); err != nil {
		return err
	}
	log, err := os.Create(d + "/log")
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(filepath.Join(c.bin, "clusterd"), "--config", d+"/clusterd.toml")
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		return err
	}
	c.cmds = append(c.cmds, cmd)
	for end := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		_, err := c.adm(i, "status")
		var x *exec.ExitError
		if err == nil || errors.As(err, &x) && x.ExitCode() != 8 { // 8 means unreachable
			return nil
		}
		if time.Now().After(end) {
			return err
		}
	}
}

func (c *cluster) adm(i int, args ...string) (string, error) {
	cmd := exec.Command(filepath.Join(c.bin, "clusteradm"), args...)
	cmd.Env = append(os.Environ(), "BLOCKHOUSE_SOCKET="+c.node(i)+"/run/clusterd.sock")
	var errs strings.Builder
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("clusteradm %s: %w: %s", strings.Join(args, " "), err, errs.String())
	}
	return string(out), nil
}

// volume creates a volume with the command that users run. The first node serves it.
func (c *cluster) volume(name string, copies int, size int64) (load.Target, error) {
	nodes := []string{"n1", "n1,n2", "n1,n2,n3"}[copies-1]
	_, err := c.adm(1, "lun", "create", name, "--target", c.iqn(), "--size", strconv.FormatInt(size, 10), "--replicas",
		strconv.Itoa(copies), "--node", nodes, "--lun", strconv.Itoa(copies))
	t := load.Target{Portal: c.net + ".1:3260", IQN: c.iqn(), LUN: scsi.LUN(copies), Size: size, Path: uint16(copies * 10)}
	for end := time.Now().Add(time.Minute); err == nil; time.Sleep(100 * time.Millisecond) {
		var x *load.Client
		t.Sessions = 1
		if x, err = load.Open(context.Background(), t); err == nil {
			return t, x.Close()
		}
		if time.Now().Before(end) {
			err = nil
		}
	}
	return t, err
}

// workers returns the PIDs of the storage workers.
func (c *cluster) workers() (pids []int) {
	all, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, p := range all {
		b, _ := os.ReadFile(p)
		f := strings.Fields(string(b[bytes.LastIndexByte(b, ')')+1:]))
		if len(f) < 2 || !slices.ContainsFunc(c.cmds, func(x *exec.Cmd) bool { return strconv.Itoa(x.Process.Pid) == f[1] }) {
			continue
		}
		line, _ := os.ReadFile(filepath.Join(filepath.Dir(p), "cmdline"))
		if n, err := strconv.Atoi(filepath.Base(filepath.Dir(p))); err == nil &&
			bytes.Contains(line, []byte("worker\x00storage")) {
			pids = append(pids, n)
		}
	}
	return pids
}

// stop stops the nodes and their workers. It addresses each node by PID.
func (c *cluster) stop() {
	for _, cmd := range c.cmds {
		_ = cmd.Process.Signal(syscall.SIGTERM)
	}
	for _, cmd := range c.cmds {
		t := time.AfterFunc(20*time.Second, func() { _ = cmd.Process.Kill() })
		_ = cmd.Wait()
		t.Stop()
	}
}
