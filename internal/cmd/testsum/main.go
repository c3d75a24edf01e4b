// Command testsum runs commands that emit `go test -json` events and prints a summary that both
// people and tools can read:
//
//	testsum [-v] [-slowest N] [-events FILE] -- go test -json ./... [-- go test -json ./test/...]
//	testsum -tier NAME [-suites REGEXP] -- go test -json
//
// A command after "--" starts when all previous ones have finished. A command after "--and" begins
// another queue, which runs at the same time as the previous one. A command after "--then" starts
// when the previous one of its queue has finished. A failure never keeps a command from running.
// With -tier, testsum completes the one command for each suite of test/suites.toml, and prints the
// time of each suite.
//
// It prints one line for each package as it finishes, the full output of every failed test, each
// reason for not selecting tests once, the N slowest tests, the packages that used the most CPU time, and the failed
// tests with their last lines of output. With -v, it prints all output as it arrives. Its last line is
//
//	N passed, N failed
//
// Tests and subtests count alike. A package that does not build, or that fails outside every test
// (TestMain, a leaked goroutine, os.Exit), counts as one failure. A skipped test also counts as a
// failure, unless package testproc skipped it because its tier is not selected. The line
// before the last counts such tests as "not selected". A command with
// `-run 'A|B'` counts as a failure unless both A and B select a test.
//
// The exit status is 0 if nothing failed and at least one test ran, 2 for a usage error, and 1
// otherwise. The Makefile runs this command.
package main

import (
	"bufio"
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"
)

func main() {
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

// run implements main and returns the exit status.
func run(args []string, stdout, stderr io.Writer) int {
	fs := flag.NewFlagSet("testsum", flag.ContinueOnError)
	fs.SetOutput(stderr)
	slowest := fs.Int("slowest", 20, "how many of the slowest tests to list")
	verbose := fs.Bool("v", false, "print the output of all tests as it arrives")
	events := fs.String("events", "", "keep the raw events in `FILE`")
	tier := fs.String("tier", "", "run the suites up to the tier `NAME`")
	pattern := fs.String("suites", "", "with -tier, run only the suites whose names match `REGEXP`")
	if err := fs.Parse(args); err != nil {
		return 2
	}
	stages := parseStages(fs.Args())
	if len(stages) == 0 {
		_, _ = fmt.Fprintln(stderr, "testsum: no command given; run: testsum -- go test -json ./...")
		return 2
	}

	s := newSummary(stdout, *verbose)
	if *tier != "" {
		var err error
		if stages, s.checkNotSelected, err = loadSuites(*tier, *pattern, fs.Args()); err != nil {
			_, _ = fmt.Fprintln(stderr, "testsum:", err)
			return 2
		}
	}

	var raw io.Writer = io.Discard
	if *events != "" {
		f, err := os.Create(*events)
		if err != nil {
			_, _ = fmt.Fprintf(stderr, "testsum: keep events: %v; choose another -events file\n", err)
			return 2
		}
		defer func() { _ = f.Close() }()
		raw = f
	}

	// The terminal sends an interrupt to the whole process group, so the tests receive it directly.
	// testsum starts no further command, and reports the failures up to that point.
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT)
	defer stop()

	for _, stage := range stages {
		runStage(ctx, stage, s, raw, stderr)
	}
	if ctx.Err() != nil {
		s.fail("the run was interrupted")
	}
	return s.finish(*slowest)
}

// command is a test command and its outcome.
type command struct {
	argv  []string
	suite string // the name of its suite, if it has one
	took  time.Duration
	err   error
}

// stage holds queues that run at the same time. The commands of a queue run one after the other.
type stage [][]*command

// parseStages returns the commands of the arguments.
func parseStages(args []string) (stages []stage) {
	for _, stageArgs := range split(args, "--") {
		var queues stage
		for _, queueArgs := range split(stageArgs, "--and") {
			var queue []*command
			for _, argv := range split(queueArgs, "--then") {
				queue = append(queue, &command{argv: argv})
			}
			queues = append(queues, queue)
		}
		stages = append(stages, queues)
	}
	return stages
}

// split splits the arguments at each separator and omits empty parts.
func split(args []string, separator string) [][]string {
	var cmds [][]string
	var cur []string
	for _, a := range append(slices.Clip(args), separator) {
		if a != separator {
			cur = append(cur, a)
			continue
		}
		if len(cur) > 0 {
			cmds = append(cmds, cur)
		}
		cur = nil
	}
	return cmds
}

// runStage runs queues of commands at the same time, and feeds their output to s. It starts no
// command after ctx has ended.
func runStage(ctx context.Context, queues stage, s *summary, raw, stderr io.Writer) {
	r, w := io.Pipe()
	var wg sync.WaitGroup
	for _, queue := range queues {
		wg.Go(func() {
			for _, c := range queue {
				if ctx.Err() == nil {
					start := time.Now()
					c.err = stream(c.argv, w, stderr)
					c.took = time.Since(start)
				}
			}
		})
	}
	go func() {
		wg.Wait()
		_ = w.Close()
	}()
	readErr := s.read(io.TeeReader(r, raw))
	_ = r.Close() // after an error, this ends the commands' writes
	wg.Wait()
	for _, c := range slices.Concat(queues...) {
		if c.suite != "" {
			s.suites[c.suite] += c.took
		}
		if err := cmp.Or(readErr, c.err); err != nil {
			s.commandFailed(c.argv, err)
		}
	}
}

// stream runs argv and copies its output to w with one write for each line, so that the lines of
// concurrent commands stay whole. The error is the command's exit status, why it could not be run,
// or which part of its selection was empty.
func stream(argv []string, w, stderr io.Writer) error {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stderr = stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return fmt.Errorf("open pipe: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start: %w", err)
	}
	var selected selection
	for lines := bufio.NewReader(out); err == nil; {
		var line []byte
		if line, err = lines.ReadBytes('\n'); len(line) > 0 {
			selected.observe(line)
			_, _ = w.Write(line) // the reader reports why it has stopped
		}
	}
	return cmp.Or(cmd.Wait(), selected.check(argv))
}
