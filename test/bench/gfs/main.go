// Command gfs benchmarks mkfs-gfs and fsck-gfs against Debian's gfs2-utils. Both do the same work
// on the same files, alternating within one run. It is a benchmark, not a test, and `make
// bench-gfs` runs it. The goals apply to wall-clock time, which is what a user waits for. CPU time
// is shown too, because other processes may share the CPUs.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/populate"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-gfs:", err)
		os.Exit(1)
	}
}

// Sample is one run of one program.
type Sample struct {
	Wall   float64 `json:"wall_s"`
	CPU    float64 `json:"cpu_s"`
	RSS    float64 `json:"rss_mib"`
	Writes int     `json:"write_calls,omitempty"`
}

// Row holds the results of both implementations for the same work.
type Row struct {
	Name   string   `json:"name"`
	Theirs []Sample `json:"gfs2_utils"`
	Ours   []Sample `json:"ours"`
	Goals  []Goal   `json:"goals"`
}

// Goal is an upper bound on the ratio of our result to theirs. If Most is 0, the ratio is only
// displayed.
type Goal struct {
	What string  `json:"what"`
	Most float64 `json:"most"`
	Got  float64 `json:"got"`
}

// Report is what -json writes.
type Report struct {
	Commit     string    `json:"commit"`
	Date       time.Time `json:"date"`
	CPUs       int       `json:"cpus"`
	LoadBefore string    `json:"load_before"`
	LoadAfter  string    `json:"load_after"`
	Files      int       `json:"files"`
	Rows       []*Row    `json:"rows"`
	Notes      []string  `json:"notes,omitempty"`
}

type bench struct {
	ctx   context.Context
	dir   string
	bin   string
	reps  int
	files int
	out   io.Writer
	rep   *Report
}

// fill runs in a child process and populates the image with files.
func fill(img, files string) error {
	n, err := strconv.Atoi(files)
	if err != nil {
		return err
	}
	d, err := disk.Open(img, true)
	if err != nil {
		return err
	}
	return errors.Join(populate.Fill(d, n, time.Now().Unix()), d.Close())
}

func run(ctx context.Context, args []string, w io.Writer) (err error) {
	if err := testreaper.Start(); err != nil {
		return err
	}
	if len(args) == 3 && args[0] == "fill" {
		return fill(args[1], args[2])
	}
	fl := flag.NewFlagSet("bench-gfs", flag.ContinueOnError)
	dir := fl.String("dir", "", "directory for the images, which need 7 GB (default: a new directory in $TMPDIR)")
	bin := fl.String("bin", "bin", "directory that contains the Blockhouse binaries")
	out := fl.String("out", "", "also write the table between the markers in this Markdown file")
	js := fl.String("json", "", "write the result of every run to this JSON file")
	reps := fl.Int("reps", 3, "number of runs per row; the median is reported")
	files := fl.Int("files", 1000000, "number of files in the populated filesystem")
	rows := fl.String("rows", "", "run only the rows that match this regular expression")
	if err := fl.Parse(args); err != nil {
		return err
	}
	match, err := regexp.Compile(*rows)
	if err != nil {
		return fmt.Errorf("-rows: %w", err)
	}
	for _, p := range []string{"mkfs.gfs2", "fsck.gfs2"} {
		if _, err := testproc.Find(p); err != nil {
			return err
		}
	}
	b := &bench{ctx: ctx, reps: *reps, files: *files, out: w}
	if b.bin, err = filepath.Abs(*bin); err != nil {
		return err
	}
	if b.dir, err = testreaper.MkdirTemp(*dir, "bench-gfs"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(b.dir)) }()
	// clusteradm selects the command by the name under which it is invoked.
	if err := os.Symlink(filepath.Join(b.bin, "clusteradm"), filepath.Join(b.dir, "fsck-gfs")); err != nil {
		return err
	}
	commit, err := exec.CommandContext(ctx, "git", "describe", "--always", "--dirty", "--abbrev=12").Output()
	if err != nil {
		commit = []byte("unknown")
	}
	b.rep = &Report{Commit: strings.TrimSpace(string(commit)), Date: time.Now().UTC().Truncate(time.Second),
		CPUs: runtime.NumCPU(), LoadBefore: load(), Files: b.files}
	for _, r := range []struct {
		name string
		do   func(*Row) error
	}{
		{"mkfs, 1 GiB, 5 journals", b.mkfsSmall},
		{"mkfs, 10 TiB, 5 journals", b.mkfsBig},
		{"fsck -n, 10 TiB, empty", b.fsckEmpty},
		{fmt.Sprintf("fsck -n, 10 TiB, %d files", b.files), func(r *Row) error { return b.fsckFull(r, big) }},
		// 32 KiB per file exceeds the mean file size of populate.
		{fmt.Sprintf("fsck -n, %d GiB, %d files", small(b.files)>>30, b.files), func(r *Row) error {
			return b.fsckFull(r, small(b.files))
		}},
		{"jadd, 8 journals of 32 MB, in a guest", b.jadd},
	} {
		if !match.MatchString(r.name) {
			continue
		}
		row := &Row{Name: r.name}
		if err := r.do(row); err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
		if len(row.Ours) > 0 {
			b.rep.Rows = append(b.rep.Rows, row)
			fmt.Fprint(w, row.line())
		}
	}
	b.rep.LoadAfter = load()
	text := b.rep.markdown()
	fmt.Fprint(w, "\n"+text)
	if *out != "" {
		if err := splice(*out, text); err != nil {
			return err
		}
	}
	if *js != "" {
		j, err := json.MarshalIndent(b.rep, "", " ")
		if err != nil {
			return err
		}
		return os.WriteFile(*js, append(j, '\n'), 0o644)
	}
	return nil
}

func load() string {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return "unknown"
	}
	return strings.Join(strings.Fields(string(b))[:2], " ")
}

// exec runs a program and measures it.
func (b *bench) exec(name string, args ...string) (Sample, error) {
	p, err := testproc.Find(name)
	if err != nil {
		return Sample{}, err
	}
	cmd := exec.CommandContext(b.ctx, p, args...)
	start := time.Now()
	out, err := cmd.CombinedOutput()
	wall := time.Since(start)
	if err != nil {
		return Sample{}, fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, out)
	}
	s := Sample{Wall: wall.Seconds(), CPU: (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds()}
	if u, ok := cmd.ProcessState.SysUsage().(*syscall.Rusage); ok {
		s.RSS = float64(u.Maxrss) / 1024
	}
	return s, nil
}

// turns runs theirs and ours b.reps times each, alternating which goes first.
func (b *bench) turns(r *Row, theirs, ours func() (Sample, error)) error {
	for i := range b.reps {
		for k := range 2 {
			f, to := theirs, &r.Theirs
			if (i+k)%2 == 1 {
				f, to = ours, &r.Ours
			}
			s, err := f()
			if err != nil {
				return err
			}
			*to = append(*to, s)
		}
	}
	return nil
}

func (b *bench) path(name string) string { return filepath.Join(b.dir, name) }

// sparse creates or recreates an empty sparse file.
func sparse(path string, size int64) error {
	return errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, size))
}

func (b *bench) mkfs(prog, img string, size int64, opts ...string) (Sample, error) {
	if err := sparse(img, size); err != nil {
		return Sample{}, err
	}
	return b.exec(prog, append(append([]string{"-K", "-O", "-q", "-p", "lock_dlm", "-t", "gfscluster:gfslv", "-j", "5"},
		opts...), img)...)
}

func (b *bench) ours() string { return filepath.Join(b.bin, "mkfs-gfs") }

var writeCall = regexp.MustCompile(`(?m)^.* (\d+)\s+(?:\d+\s+)?(?:p?write|pwrite64|p?writev2?)$`)

func (b *bench) mkfsSmall(r *Row) error {
	img := b.path("small")
	defer os.Remove(img)
	one := func(prog string) func() (Sample, error) {
		return func() (Sample, error) { return b.mkfs(prog, img, 1<<30) }
	}
	if err := b.turns(r, one("mkfs.gfs2"), one(b.ours())); err != nil {
		return err
	}
	strace, err := testproc.Find("strace")
	if err != nil {
		b.rep.Notes = append(b.rep.Notes, "strace is not installed: write calls are not counted")
		return nil
	}
	for _, x := range []struct {
		prog string
		s    []Sample
	}{{"mkfs.gfs2", r.Theirs}, {b.ours(), r.Ours}} {
		prog, err := testproc.Find(x.prog)
		if err != nil {
			return err
		}
		if err := sparse(img, 1<<30); err != nil {
			return err
		}
		out, err := exec.CommandContext(b.ctx, strace, "-f", "-c", "-e", "trace=write,pwrite64,writev,pwritev,pwritev2",
			prog, "-K", "-O", "-q", "-p", "lock_dlm", "-t", "gfscluster:gfslv", "-j", "5", img).CombinedOutput()
		if err != nil {
			return fmt.Errorf("strace %s: %w: %s", x.prog, err, out)
		}
		for _, m := range writeCall.FindAllStringSubmatch(string(out), -1) {
			n, err := strconv.Atoi(m[1])
			if err != nil {
				return err
			}
			x.s[0].Writes += n
		}
	}
	r.Goals = append(r.Goals, Goal{What: "write calls", Most: 0.01, Got: float64(r.Ours[0].Writes) / float64(r.Theirs[0].Writes)})
	return nil
}

const big = 10 << 40

func (b *bench) mkfsBig(r *Row) error {
	img := b.path("big")
	defer os.Remove(img)
	one := func(prog string) func() (Sample, error) {
		return func() (Sample, error) { return b.mkfs(prog, img, big) }
	}
	if err := b.turns(r, one("mkfs.gfs2"), one(b.ours())); err != nil {
		return err
	}
	r.time(0.25)
	return nil
}

// checkers compares both fsck implementations on one image, in read-only mode.
func (b *bench) checkers(r *Row, img string) error {
	return b.turns(r, func() (Sample, error) { return b.exec("fsck.gfs2", "-n", "-q", img) },
		func() (Sample, error) { return b.exec(b.path("fsck-gfs"), "-n", "-q", img) })
}

func (b *bench) fsckEmpty(r *Row) error {
	img := b.path("big")
	defer os.Remove(img)
	if _, err := b.mkfs("mkfs.gfs2", img, big); err != nil {
		return err
	}
	if err := b.checkers(r, img); err != nil {
		return err
	}
	r.time(0.3)
	r.memory(0.1)
	return nil
}

// small returns the size of a filesystem that this number of files nearly fills.
func small(files int) int64 { return max(int64(files)<<15, 1<<30) }

func (b *bench) fsckFull(r *Row, size int64) error {
	img := b.path("full")
	defer os.Remove(img)
	// Use small journals, because the image may be stored in memory.
	if _, err := b.mkfs("mkfs.gfs2", img, size, "-J", "32"); err != nil {
		return err
	}
	// Populate in a separate process. Children inherit their parent's peak memory usage, so
	// populating here would inflate their measurements.
	if _, err := b.exec("/proc/self/exe", "fill", img, strconv.Itoa(b.files)); err != nil {
		return err
	}
	if err := b.checkers(r, img); err != nil {
		return err
	}
	r.time(0.5)
	r.memory(0.25)
	return nil
}

// jadd delegates the measurement to a lab test, because gfs2_jadd works only on a mounted
// filesystem and therefore needs a kernel with gfs2.
func (b *bench) jadd(r *Row) error {
	if _, err := testproc.Find("linux.uml"); err != nil {
		b.rep.Notes = append(b.rep.Notes, "the lab's kernel is not installed: jadd is not measured")
		return nil
	}
	js := b.path("jadd.json")
	cmd := exec.CommandContext(b.ctx, "go", "test", "-count=1", "-run", "^TestJaddBesideGFS2Utils$", "./test/lab")
	cmd.Env = append(os.Environ(), "BLOCKHOUSE_BENCH_JADD="+js, testproc.TierEnv+"="+testproc.System.String())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("go test ./test/lab: %w: %s", err, out)
	}
	text, err := os.ReadFile(js)
	if err != nil {
		return err
	}
	var got struct{ Theirs, Ours []float64 }
	if err := json.Unmarshal(text, &got); err != nil {
		return fmt.Errorf("%s: %w", js, err)
	}
	for i := range got.Ours {
		r.Theirs, r.Ours = append(r.Theirs, Sample{Wall: got.Theirs[i]}), append(r.Ours, Sample{Wall: got.Ours[i]})
	}
	r.ratio("time", 0.3, func(s Sample) float64 { return s.Wall })
	return nil
}

func median(list []Sample, f func(Sample) float64) float64 {
	v := make([]float64, len(list))
	for i, s := range list {
		v[i] = f(s)
	}
	slices.Sort(v)
	return v[len(v)/2]
}

func (r *Row) ratio(what string, most float64, f func(Sample) float64) {
	r.Goals = append(r.Goals, Goal{What: what, Most: most, Got: median(r.Ours, f) / median(r.Theirs, f)})
}

func (r *Row) time(most float64) {
	r.ratio("time", most, func(s Sample) float64 { return s.Wall })
	r.ratio("CPU time", 0, func(s Sample) float64 { return s.CPU })
}

func (r *Row) memory(most float64) { r.ratio("memory", most, func(s Sample) float64 { return s.RSS }) }

func (r *Row) line() string {
	var b strings.Builder
	for _, x := range []struct {
		who string
		s   []Sample
	}{{"gfs2-utils", r.Theirs}, {"ours", r.Ours}} {
		num := func(f func(Sample) float64, digits int) string {
			if v := median(x.s, f); v > 0 {
				return strconv.FormatFloat(v, 'f', digits, 64)
			}
			return ""
		}
		calls := ""
		if n := x.s[0].Writes; n > 0 {
			calls = strconv.Itoa(n)
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %s | %s |\n", r.Name, x.who, num(func(s Sample) float64 { return s.Wall }, 2),
			num(func(s Sample) float64 { return s.CPU }, 2), num(func(s Sample) float64 { return s.RSS }, 1), calls)
	}
	return b.String()
}

func (r *Report) markdown() string {
	var b strings.Builder
	fmt.Fprintf(&b, "Commit %s, %s, %d CPUs; load average %s before and %s after. Medians.\n\n", r.Commit,
		r.Date.Format(time.RFC3339), r.CPUs, r.LoadBefore, r.LoadAfter)
	b.WriteString("| workload | tool | time s | CPU s | memory MiB | write calls |\n|---|---|---|---|---|---|\n")
	for _, row := range r.Rows {
		b.WriteString(row.line())
	}
	b.WriteString("\n| workload | ours : gfs2-utils | result | goal | met |\n|---|---|---|---|---|\n")
	for _, row := range r.Rows {
		for _, g := range row.Goals {
			goal, met := "", ""
			if g.Most > 0 {
				goal, met = fmt.Sprintf("≤ %.2f", g.Most), map[bool]string{true: "yes", false: "**no**"}[g.Got <= g.Most]
			}
			fmt.Fprintf(&b, "| %s | %s | %.3f | %s | %s |\n", row.Name, g.What, g.Got, goal, met)
		}
	}
	for _, n := range r.Notes {
		fmt.Fprintf(&b, "\nNote: %s.\n", n)
	}
	return b.String()
}

const (
	markBegin = "<!-- bench-gfs begin: written by make bench-gfs -->\n"
	markEnd   = "<!-- bench-gfs end -->\n"
)

// splice puts text between the markers of the page at path. It creates the page if necessary.
func splice(path, text string) error {
	page, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		page, err = []byte("# Speed of the GFS2 tools\n\n"+markBegin+markEnd), nil
	}
	if err != nil {
		return err
	}
	head, rest, ok := strings.Cut(string(page), markBegin)
	_, tail, ok2 := strings.Cut(rest, markEnd)
	if !ok || !ok2 {
		return fmt.Errorf("write %s: the file does not contain the marker lines %q and %q", path, strings.TrimSpace(markBegin),
			strings.TrimSpace(markEnd))
	}
	return os.WriteFile(path, []byte(head+markBegin+text+markEnd+tail), 0o644)
}
