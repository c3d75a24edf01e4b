package main

import (
	"cmp"
	"context"
	"debug/buildinfo"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// baselineRelease is the release to which the goals of the commit benchmark refer.
const baselineRelease = "0.3.0"

// The columns of the commit benchmark.
const (
	srvBuild    = "build"
	srvBaseline = "baseline"
	srvFloor    = "floor"
)

const (
	smallSize = 256 << 20
	largeSize = 1 << 40
	// scatterStep is the distance between consecutive blocks of 4 KiB in the large volume. It is odd, so
	// no block repeats, and it divides the volume in the golden ratio, which spreads the blocks evenly.
	scatterStep = 165902235
	// logWarmUp is enough time for commits to fill the activity log, which adds extents in groups.
	logWarmUp   = 2 * time.Second
	idleVolumes = 100
	// idleTime is the length of a run without a client. It is a multiple of the workers' periods.
	idleTime = 2 * time.Second
	// profileTime is the length of the extra run of -profile.
	profileTime = 5 * time.Second
)

// commitRow is a row of the commit benchmark.
type commitRow struct {
	name string
	p    load.Pattern // p is zero if the workers are idle.
	goal goal
}

// scenario is a set of rows that share two new clusters, one for the build and one for the baseline.
type scenario struct {
	size int64 // size is that of the volume. Zero means many small volumes without a client.
	// scatter preallocates only scattered blocks, and overwrites each of them once. The activity log
	// then misses as often as with random writes to a full volume, which would not fit on the disk.
	scatter bool
	floor   bool
	fullLog bool // fullLog gives the build, but not the baseline, an activity log that covers the volume.
	noPause bool // noPause sets fence.assume_no_pause for the build, but not for the baseline.
	rows    []commitRow
}

var scenarios = []scenario{
	{size: smallSize, floor: true, rows: []commitRow{
		{"commit qd1", oneCommitter, goal{srvFloor, rate, 0.85}},
		{"commit qd16", manyCommitters, goal{srvBaseline, rate, 1.8}},
		{"write 4k qd32", load.Pattern{Write: true, Random: true, Size: 4 << 10, Depth: 32}, goal{srvBaseline, rate, 1}},
		{"write 1M qd4", load.Pattern{Write: true, Size: 1 << 20, Depth: 4}, goal{srvBaseline, rate, 1}},
	}},
	{size: smallSize, floor: true, noPause: true, rows: []commitRow{{"no-pause qd1", oneCommitter, goal{srvFloor, rate, 0.85}}}},
	{size: largeSize, scatter: true, rows: []commitRow{{"1T default log", oneCommitter, goal{srvBaseline, rate, 1.2}}}},
	{size: largeSize, scatter: true, fullLog: true,
		rows: []commitRow{{"1T covering log", oneCommitter, goal{srvBaseline, rate, 1.8}}}},
	{rows: []commitRow{{name: "idle 100 volumes", goal: goal{srvBaseline, cpuUse, 0.5}}}},
}

// commitBench compares volumes with three replicas with the floor and with other binaries.
type commitBench struct {
	options
	programs, beside string
	timeouts         string
	logGiB, maxRate  int
	self             []string
	client           *libiscsi
	w                io.Writer
	summary          []string // summary holds the rows of the final table.
}

// contender is a column of the commit benchmark.
type contender struct {
	name    string
	target  load.Target
	pids    []int    // pids lists the storage workers or the floor's processes, the primary first.
	cluster *cluster // cluster is nil for the floor.
	volumes int
	walk    *walk  // walk is set if the scenario scatters its writes.
	epochs  string // epochs is the result of the last check of the volumes.
}

// commits runs the commit benchmark. self is the command that starts this program.
func commits(args, self []string, w io.Writer) (err error) {
	fl := flag.NewFlagSet("bench commits", flag.ContinueOnError)
	b := &commitBench{self: self, w: w}
	fl.DurationVar(&b.time, "time", 700*time.Millisecond, "measured duration of each run")
	fl.DurationVar(&b.warm, "warm", 150*time.Millisecond, "warm-up time before each run, which is not measured")
	fl.IntVar(&b.reps, "reps", 9, "number of rounds per row; the median of their ratios is reported")
	fl.StringVar(&b.dir, "dir", "", "directory for the nodes, with 3 GiB of free space (default: $TMPDIR)")
	fl.StringVar(&b.programs, "programs", "bin", "directory that contains clusterd and clusteradm")
	fl.StringVar(&b.beside, "beside", "", "directory that contains the binaries of the baseline (default: release "+
		baselineRelease+", built from the git history)")
	fl.StringVar(&b.timeouts, "timeouts", "normal", "profile of the nodes' timeouts: fast, normal or wan")
	fl.IntVar(&b.logGiB, "covering-log", largeSize>>30, "storage.activity_log_gib of the build in the row \"1T covering log\"")
	fl.StringVar(&b.profile, "profile", "", "shell command to run during an extra run of 5 s of each row, such as "+
		"'perf record -g -p $PIDS -o $ROW.perf sleep 4'; $PIDS lists the build's storage workers with commas, the primary first")
	fl.IntVar(&b.maxRate, "max-rate", 2000, "commits per second for which the rows over 1 TiB preallocate blocks")
	rows := fl.String("rows", "", "run only the rows that match this regular expression")
	if err := fl.Parse(args); err != nil {
		return err
	}
	if fl.NArg() > 0 || b.reps < 1 || b.time <= 0 || b.maxRate < 1 {
		return errors.New("invalid usage: expected no arguments, -reps >= 1, -time > 0 and -max-rate >= 1; see -help")
	}
	selected, err := selectRows(*rows)
	if err != nil {
		return err
	}
	if b.beside == "" {
		if b.beside, err = release.Programs(baselineRelease); err != nil {
			return err
		}
	}
	if err := errors.Join(b.describe(srvBuild, b.programs), b.describe(srvBaseline, b.beside)); err != nil {
		return err
	}
	if b.dir, err = testreaper.MkdirTemp(b.dir, "bench"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(b.dir)) }()
	b.client = newLibiscsi(b.dir)
	if _, err := b.client.program(); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	before := loadAverage()
	for _, s := range selected {
		if ctx.Err() == nil {
			err = errors.Join(err, b.runScenario(ctx, s)) // one failure does not cost the other results
		}
	}
	fmt.Fprintf(w, "\nMedians and quartiles of the build's ratios in %d rounds of %v; load average %s before and %s after.\n\n%s%s",
		b.reps, b.time, before, loadAverage(), summaryHeader, strings.Join(b.summary, ""))
	return err
}

// selectRows returns the scenarios that have a matching row, with only those rows.
func selectRows(expr string) (selected []scenario, err error) {
	re, err := regexp.Compile(expr)
	if err != nil {
		return nil, fmt.Errorf("-rows: %w", err)
	}
	var names []string
	for _, s := range scenarios {
		for _, row := range s.rows {
			names = append(names, row.name)
		}
		s.rows = slices.DeleteFunc(slices.Clone(s.rows), func(row commitRow) bool { return !re.MatchString(row.name) })
		if len(s.rows) > 0 {
			selected = append(selected, s)
		}
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("-rows %q matches none of the rows: %s", expr, strings.Join(names, ", "))
	}
	return selected, nil
}

// describe prints where a column's binaries come from, and warns if they contain test code.
func (b *commitBench) describe(column, dir string) error {
	info, err := buildinfo.ReadFile(filepath.Join(dir, "clusterd"))
	if err != nil {
		return fmt.Errorf("read the binaries of the %s: %w", column, err)
	}
	fmt.Fprintf(b.w, "%s: %s\n", column, dir)
	for _, s := range info.Settings {
		if s.Key == "-tags" || s.Key == "-race" {
			fmt.Fprintf(b.w, "warning: the %s was built with %s=%s, which distorts the results\n", column, s.Key, s.Value)
		}
	}
	return nil
}

func (b *commitBench) runScenario(ctx context.Context, s scenario) (err error) {
	dir, err := os.MkdirTemp(b.dir, "")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	began := time.Now()
	all := []*contender{{name: srvBuild}, {name: srvBaseline}}
	defer func() {
		var wg sync.WaitGroup
		for _, c := range all {
			wg.Go(c.close)
		}
		wg.Wait()
	}()
	err = concurrently(len(all), func(k int) error { return b.prepare(ctx, s, all[k], filepath.Join(dir, strconv.Itoa(k)), k) })
	if err != nil {
		return fmt.Errorf("prepare %s: %w", s.rows[0].name, err)
	}
	if s.floor {
		f, err := startFloor(b.self, dir, s.size)
		if err != nil {
			return err
		}
		defer f.stop()
		all = append(all, &contender{name: srvFloor, target: f.target, pids: f.pids()})
	}
	syscall.Sync()
	fmt.Fprintf(b.w, "\nThe setup took %v.\n", time.Since(began).Round(time.Second))
	for _, row := range s.rows {
		if err := b.runRow(ctx, row, all); err != nil {
			return fmt.Errorf("%s: %w", row.name, err)
		}
	}
	return nil
}

// prepare starts the cluster of c in dir, and creates the scenario's volumes.
func (b *commitBench) prepare(ctx context.Context, s scenario, c *contender, dir string, k int) (err error) {
	from, config := b.beside, ""
	if c.name == srvBuild {
		from = b.programs
		if s.fullLog {
			config = fmt.Sprintf("[storage]\nactivity_log_gib = %d\n", b.logGiB)
		}
		if s.noPause {
			config += "[fence]\nassume_no_pause = true\n"
		}
	}
	// Clusters that shared an executable would also share its pages, which would lower their PSS.
	if err := copyPrograms(from, dir); err != nil {
		return err
	}
	if c.cluster, err = startCluster(dir, dir, b.timeouts, config, k, 3); err != nil {
		return fmt.Errorf("start the %s: %w", c.name, err)
	}
	if s.size == 0 {
		c.volumes = idleVolumes
		err = c.cluster.smallVolumes(idleVolumes)
	} else {
		c.volumes = 1
		c.target, err = c.cluster.volume(1, volumeKind{replicas: 3}, s.size)
	}
	if err == nil {
		err = c.awaitVolumes(ctx)
	}
	if err != nil || s.size == 0 {
		return err
	}
	var blocks blockSet
	if s.scatter {
		busy := b.warm + logWarmUp + time.Duration(b.reps)*(b.warm+b.time)
		if b.profile != "" {
			busy += b.warm + profileTime
		}
		c.walk = &walk{step: scatterStep}
		blocks = c.walk.first(int64(busy.Seconds()*float64(b.maxRate)), int64(oneCommitter.Size), s.size)
	} else {
		blocks = wholeFile(s.size)
	}
	return c.cluster.eachImage(func(path string) error { return preallocate(path, blocks) })
}

// close stops the cluster and removes its backing stores. A filesystem with the option discard may
// wait for the disk once for each scattered block, so the files are removed concurrently.
func (c *contender) close() {
	if c.cluster != nil {
		c.cluster.stop()
		_ = c.cluster.eachImage(os.Remove) // the caller removes the whole directory, and reports errors
	}
}

// checkVolumes returns the epochs of the volumes, which change whenever a replica leaves or a
// primary moves. It fails if a volume is degraded, which would be faster, or if the client's node
// is not the primary.
func (c *contender) checkVolumes() (string, error) {
	volumes, err := c.cluster.volumes()
	if err != nil {
		return "", err
	}
	if len(volumes) != c.volumes {
		return "", fmt.Errorf("the cluster has %d volumes instead of %d", len(volumes), c.volumes)
	}
	var epochs []uint64
	for _, v := range volumes {
		if v.State != "ready" || len(v.ISR) != 3 || c.target.Portal != "" && v.Primary != "n1" {
			return "", fmt.Errorf("volume %s is %s, with the primary %q and the in-sync replicas %v", v.Name, v.State, v.Primary, v.ISR)
		}
		epochs = append(epochs, v.Epoch)
	}
	return fmt.Sprint(epochs), nil
}

// awaitVolumes waits until checkVolumes succeeds, and records the epochs and the workers.
func (c *contender) awaitVolumes(ctx context.Context) (err error) {
	for end := time.Now().Add(2 * time.Minute); ; time.Sleep(200 * time.Millisecond) {
		c.epochs, err = c.checkVolumes()
		if err == nil || ctx.Err() != nil || time.Now().After(end) {
			c.pids = c.cluster.workers()
			return err
		}
	}
}

// runRow measures the row in rounds, in each of which every contender has one run.
func (b *commitBench) runRow(ctx context.Context, row commitRow, all []*contender) error {
	results, allocated := map[string]*series{}, map[string]int64{}
	for _, c := range all {
		results[c.name] = &series{Row: row.name, Pattern: row.p, Server: c.name, Sessions: 1}
		if err := b.warmUp(ctx, row, c); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		var err error
		if allocated[c.name], err = c.allocated(); err != nil {
			return err
		}
	}
	for i := range b.reps {
		for k := range all {
			c := all[(k+i)%len(all)] // rotate, so that no column is always first
			if err := b.measure(ctx, c, results[c.name]); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
		}
	}
	for _, c := range all {
		now, err := c.allocated()
		if err != nil {
			return err
		}
		if grown := now - allocated[c.name]; grown > 0 {
			return fmt.Errorf("%s: the backing stores allocated %d bytes during the measurement; raise -max-rate", c.name, grown)
		}
		fmt.Fprintln(b.w, commitLine(results[c.name]))
	}
	b.summary = append(b.summary, summaryRow(row, results))
	printRatios(b.w, row, results)
	if b.profile == "" {
		return nil
	}
	return b.runProfile(ctx, row, all[0])
}

// warmUp brings a cluster into the state that a long run of the row would reach, and resets the
// peak of its workers' memory.
func (b *commitBench) warmUp(ctx context.Context, row commitRow, c *contender) error {
	if c.cluster == nil {
		return nil
	}
	d := b.warm
	if c.walk != nil {
		d = logWarmUp
	}
	_, err := b.load(ctx, c, row.p, d, func() {}, func() {})
	return errors.Join(err, c.awaitVolumes(ctx), resetPeakMemory(c.pids))
}

// allocated returns the space that the backing stores of c occupy.
func (c *contender) allocated() (int64, error) {
	if c.cluster == nil {
		return 0, nil
	}
	var sectors atomic.Int64
	err := c.cluster.eachImage(func(path string) error {
		var st syscall.Stat_t
		err := syscall.Stat(path, &st)
		sectors.Add(st.Blocks)
		return err
	})
	return sectors.Load() * 512, err
}

// load runs the pattern for d. Without a pattern it only waits, and counts each second as an operation.
func (b *commitBench) load(ctx context.Context, c *contender, p load.Pattern, d time.Duration,
	begin, end func()) (load.Result, error) {
	if p != (load.Pattern{}) {
		return b.client.run(ctx, c.target, p, c.walk, b.warm, d, begin, end)
	}
	d = max(d, idleTime).Round(time.Second)
	begin()
	time.Sleep(d)
	end()
	return load.Result{IOs: int(d / time.Second), Took: d}, ctx.Err()
}

// measure adds one run to the series. It repeats a run that failed or during which a volume was
// degraded, because a busy machine can make a replica miss a timeout.
func (b *commitBench) measure(ctx context.Context, c *contender, into *series) error {
	const attempts = 3
	for attempt := 1; ; attempt++ {
		r, cpu, err := withCPUTime(c.pids, func(begin, end func()) (load.Result, error) {
			return b.load(ctx, c, into.Pattern, b.time, begin, end)
		})
		if err == nil && c.cluster != nil {
			var epochs string
			if epochs, err = c.checkVolumes(); err == nil && epochs != c.epochs {
				err = errors.New("a replica left or a primary moved during the run")
			}
		}
		if err == nil {
			into.add(&r, cpu)
			last := &into.Samples[len(into.Samples)-1]
			last.PeakRSS, last.PSS, err = memoryUse(c.pids)
			return err
		}
		if attempt == attempts || c.cluster == nil || ctx.Err() != nil {
			return err
		}
		fmt.Fprintf(b.w, "%-16s %-8s repeating a run: %v\n", into.Row, c.name, err)
		if err := c.awaitVolumes(ctx); err != nil {
			return err
		}
	}
}

// runProfile runs the command of -profile during an extra run, which is not part of the results.
func (b *commitBench) runProfile(ctx context.Context, row commitRow, c *contender) error {
	var pids []string
	for _, pid := range c.pids {
		pids = append(pids, strconv.Itoa(pid))
	}
	cmd := exec.CommandContext(ctx, "sh", "-c", b.profile)
	cmd.Env = append(os.Environ(), "PIDS="+strings.Join(pids, ","), "ROW="+strings.ReplaceAll(row.name, " ", "-"))
	cmd.Stdout, cmd.Stderr = b.w, b.w
	var failure error
	_, err := b.load(ctx, c, row.p, profileTime, func() { failure = cmd.Start() }, func() {})
	if cmd.Process != nil {
		failure = cmd.Wait()
	}
	if err := cmp.Or(err, failure); err != nil {
		return fmt.Errorf("-profile: %w", err)
	}
	return nil
}

// copyPrograms copies clusterd and clusteradm to the new directory to.
func copyPrograms(from, to string) error {
	if err := os.Mkdir(to, 0o755); err != nil {
		return err
	}
	// A file that this process had open for writing could not be executed while another goroutine forks.
	if out, err := exec.Command("cp", filepath.Join(from, "clusterd"), filepath.Join(from, "clusteradm"), to).CombinedOutput(); err != nil {
		return fmt.Errorf("copy the binaries: %w: %s", err, out)
	}
	return nil
}
