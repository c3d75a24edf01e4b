// Command testsum runs test commands that write the events of `go test -json`
// and says what came of them, in a form that people and tools can read:
//
//	testsum [-slowest N] [-events FILE] -- go test -json ./... [-- go test -json ./test/...]
//
// A command after "--" starts when the previous ones have ended. A command after
// "--and" runs at the same time as the previous one.
//
// It prints one line a package as it ends, the whole output of every test that
// failed, each reason for skipping once, the N slowest tests, the failed ones with
// their last words, and as its last line
//
//	N passed, N failed, N skipped
//
// Tests and subtests count alike. A package that does not build, or that fails
// outside every test (TestMain, a leaked goroutine, os.Exit), counts as one
// failure. A skipped test also counts as a failure, unless package testproc
// skipped it because its tier is not selected.
//
// Exit status: 0 when nothing failed and at least one test ran, 1 otherwise,
// 2 for bad usage. It is a tool of the Makefile; nothing imports it.
package main

import (
	"bufio"
	"cmp"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"sync"
	"syscall"
)

func main() {
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

// run is main without the process: it returns the exit status.
func run(args []string, stdout, stderr io.Writer) int {
	fs := flag.NewFlagSet("testsum", flag.ContinueOnError)
	fs.SetOutput(stderr)
	slowest := fs.Int("slowest", 20, "how many of the slowest tests to list")
	events := fs.String("events", "", "keep the raw events in `FILE`")
	if err := fs.Parse(args); err != nil {
		return 2
	}
	stages := split(fs.Args(), "--")
	if len(stages) == 0 {
		_, _ = fmt.Fprintln(stderr, "testsum: no command given; run: testsum -- go test -json ./...")
		return 2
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

	// An interrupt goes to the whole group, so the tests get it from the
	// terminal themselves; testsum stays to say what had failed until then.
	sig := make(chan os.Signal, 1)
	signal.Notify(sig, syscall.SIGINT)
	defer signal.Stop(sig)

	s := newSummary(stdout)
	for _, stage := range stages {
		runStage(split(stage, "--and"), s, raw, stderr)
	}
	return s.finish(*slowest)
}

// split cuts the arguments at each separator; empty parts are left out.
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

// runStage runs commands at the same time, and feeds their output to s.
func runStage(cmds [][]string, s *summary, raw, stderr io.Writer) {
	r, w := io.Pipe()
	errs := make([]error, len(cmds))
	var wg sync.WaitGroup
	for i, argv := range cmds {
		wg.Go(func() { errs[i] = stream(argv, w, stderr) })
	}
	go func() {
		wg.Wait()
		_ = w.Close()
	}()
	readErr := s.read(io.TeeReader(r, raw))
	_ = r.Close() // after an error, this ends the commands' writes
	wg.Wait()
	for i, argv := range cmds {
		if err := cmp.Or(readErr, errs[i]); err != nil {
			s.commandFailed(argv, err)
		}
	}
}

// stream runs argv and copies its output to w with one write for each line, so that the lines of
// concurrent commands stay whole. The error is the command's exit status or why it could not be run.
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
	for lines := bufio.NewReader(out); err == nil; {
		var line []byte
		if line, err = lines.ReadBytes('\n'); len(line) > 0 {
			_, _ = w.Write(line) // the reader reports why it has stopped
		}
	}
	return cmd.Wait()
}
