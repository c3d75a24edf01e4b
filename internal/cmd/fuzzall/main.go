// Command fuzzall runs every fuzz target of the module:
//
//	fuzzall [-fuzztime 10s] [-jobs N] [-tags LIST] [-run REGEXP] [PACKAGE…]
//
// The packages default to ./..., and -run selects targets by name. N targets run at a time, each
// with one worker, and N defaults to the number of CPUs. A target's output is printed when it
// finishes, or immediately with -jobs 1. Each target that finds a failing input is listed at the
// end with a command that reproduces the failure. go test writes that input to the package's
// testdata/fuzz directory, where it becomes a regression test, so commit it with the fix.
//
// The exit status is 0 if all targets passed, 1 if a target failed or none was found, and 2 for a
// usage error. The Makefile runs this command.
package main

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testlist"
)

func main() {
	os.Exit(run(os.Args[1:], "", os.Stdout, os.Stderr))
}

// minimizeLimit bounds the attempts to shorten each input that adds coverage. With Go's default of one
// minute, a single input can use up a target's whole time.
const minimizeLimit = "200x"

// target is one fuzz function.
type target struct{ pkg, name string }

// onWrite is a writer that calls the function and discards the data.
type onWrite func()

func (f onWrite) Write(p []byte) (int, error) {
	f()
	return len(p), nil
}

// run implements main and returns the exit status. It runs go in dir, or in the current directory
// if dir is empty.
func run(args []string, dir string, stdout, stderr io.Writer) int {
	fs := flag.NewFlagSet("fuzzall", flag.ContinueOnError)
	fs.SetOutput(stderr)
	fuzztime := fs.String("fuzztime", "10s", "how long to run each target, or how often (100x)")
	tags := fs.String("tags", "", "build tags")
	jobs := fs.Int("jobs", runtime.NumCPU(), "how many targets run at a time")
	pick := fs.String("run", "", "only targets that match `REGEXP`")
	if err := fs.Parse(args); err != nil {
		return 2
	}
	re, err := regexp.Compile(*pick)
	if err != nil {
		_, _ = fmt.Fprintf(stderr, "fuzzall: -run: %v\n", err)
		return 2
	}
	pkgs := fs.Args()
	if len(pkgs) == 0 {
		pkgs = []string{"./..."}
	}

	found, err := testlist.Find(dir, *tags, pkgs...)
	if err != nil {
		_, _ = fmt.Fprintf(stderr, "fuzzall: list fuzz targets: %v\n", err)
		return 1
	}
	var targets []target
	for _, p := range found {
		for _, name := range p.Funcs {
			if strings.HasPrefix(name, "Fuzz") && re.MatchString(name) {
				targets = append(targets, target{p.ImportPath, name})
			}
		}
	}
	if len(targets) == 0 {
		_, _ = fmt.Fprintln(stderr, "fuzzall: no fuzz target found")
		return 1
	}

	var (
		mu     sync.Mutex // guards stdout, stderr and failed
		failed []target
		group  errgroup.Group

		// Two go commands would compile the same instrumented packages, so they build one at a time.
		building sync.Mutex
	)
	group.SetLimit(max(1, *jobs))
	for i, t := range targets {
		group.Go(func() error {
			start := time.Now()
			args := []string{"test", "-vet=off", "-tags", *tags, "-run", "^$", "-fuzz", "^" + t.name + "$", "-fuzztime",
				*fuzztime, "-fuzzminimizetime", minimizeLimit}
			if *jobs > 1 {
				args = append(args, "-parallel", "1")
			}
			title := fmt.Sprintf("[%d/%d] %s %s\n", i+1, len(targets), t.pkg, t.name)
			live := io.Discard
			if *jobs <= 1 {
				_, _ = io.WriteString(stdout, title)
				live = stdout
			}
			building.Lock()
			built := onWrite(sync.OnceFunc(building.Unlock)) // a target prints its progress as soon as it runs
			said, err := fuzz(dir, io.MultiWriter(built, live), append(args, t.pkg))
			built()
			if err != nil && outOfTime(said) {
				said, err = append(said, "fuzzall: only -fuzztime has expired, so the target has passed\n"...), nil
			}
			mu.Lock()
			defer mu.Unlock()
			if *jobs > 1 {
				_, _ = fmt.Fprintf(stdout, "%s%s", title, said)
			}
			_, _ = fmt.Fprintf(stdout, "      %.1fs\n", time.Since(start).Seconds())
			if err != nil {
				failed = append(failed, t)
			}
			return nil
		})
	}
	_ = group.Wait()
	for _, t := range failed {
		_, _ = fmt.Fprintf(stdout, "FAIL %s; repeat it: go test -run '^%s$' %s\n", t.name, t.name, t.pkg)
	}
	_, _ = fmt.Fprintf(stdout, "%d fuzz targets clean, %d failed\n", len(targets)-len(failed), len(failed))
	if len(failed) > 0 {
		return 1
	}
	return 0
}

// fuzz runs go test and returns its output, which it also copies to live.
func fuzz(dir string, live io.Writer, args []string) ([]byte, error) {
	var said bytes.Buffer
	c := exec.Command("go", args...)
	c.Dir = dir
	c.Stdout = io.MultiWriter(&said, live)
	c.Stderr = c.Stdout
	err := c.Run()
	return said.Bytes(), err
}

// outOfTime reports whether the expiry of -fuzztime is the only message of a failed target. Go's fuzz
// coordinator sometimes sees its deadline before its workers' context does, and then returns the
// deadline as an error. It returns any other error in preference to that one.
var outOfTime = regexp.MustCompile(`(?m)^--- FAIL: \w+ \(.*\)\n    context deadline exceeded\nFAIL\n`).Match
