package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"
)

// event is one line of `go test -json` (go doc test2json; build events: go help
// buildjson).
type event struct {
	Action      string
	Package     string
	ImportPath  string // of build events, instead of Package
	Test        string
	Elapsed     float64 // seconds
	Output      string
	FailedBuild string // of a package's fail event: the ImportPath that did not build
}

// line is one piece of output, with the test that wrote it ("" = the package).
type line struct{ test, text string }

// pkg is a package that has started and not yet ended.
type pkg struct {
	out     []line
	running map[string]bool // tests without a result
	failed  map[string]bool
	passed  int
	noTests bool
}

// timing is how long a test or a package took.
type timing struct {
	name string
	took time.Duration
}

// skip is a skip reason and the tests that were skipped for it, in order.
type skip struct {
	reason string
	tests  []string
}

// summary collects the events of all commands. It is used by one goroutine.
type summary struct {
	w       io.Writer
	verbose bool
	// checkNotSelected, if set, returns an error for a test that must not be left out.
	checkNotSelected func(pkg, test, reason string) error

	pkgs   map[string]*pkg
	builds map[string][]string // output of builds, by ImportPath
	told   map[string]bool     // builds whose output was printed

	passed, failed, notSelected int
	failures                    []string // names, for the list before the closing line
	skips                       []*skip
	timings                     []timing
	cpu                         map[string]time.Duration // by package
	suites                      map[string]time.Duration // the wall time of each suite
	npkgs                       int                      // finished packages that have tests
	start                       time.Time
	cmdFailures                 int // failures that the current commands reported as events
}

func newSummary(w io.Writer, verbose bool) *summary {
	return &summary{
		w:       w,
		verbose: verbose,
		cpu:     make(map[string]time.Duration),
		suites:  make(map[string]time.Duration),
		start:   time.Now(),
		pkgs:    make(map[string]*pkg),
		builds:  make(map[string][]string),
		told:    make(map[string]bool),
	}
}

// printf writes to the report. It ignores errors, because a report that cannot be written, for
// example to a closed terminal, must not stop the tests.
func (s *summary) printf(format string, args ...any) { _, _ = fmt.Fprintf(s.w, format, args...) }

// read processes events until the end of r. It prints lines that are not events unchanged, because
// go reports some errors that way.
func (s *summary) read(r io.Reader) error {
	s.cmdFailures = 0
	br := bufio.NewReaderSize(r, 1<<16)
	for {
		b, err := br.ReadBytes('\n')
		if len(b) > 0 {
			var ev event
			if b[0] == '{' && json.Unmarshal(b, &ev) == nil && ev.Action != "" {
				s.add(ev)
			} else {
				s.printf("%s\n", strings.TrimRight(string(b), "\n"))
			}
		}
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return fmt.Errorf("read test events: %w", err)
		}
	}
	// A package without a final event was interrupted when its process exited.
	for _, name := range sortedKeys(s.pkgs) {
		s.endPackage(event{Action: "fail", Package: name})
	}
	return nil
}

// add processes one event.
func (s *summary) add(ev event) {
	switch ev.Action {
	case "build-output":
		s.builds[ev.ImportPath] = append(s.builds[ev.ImportPath], ev.Output)
		return
	case "build-fail":
		return // dependent packages report it with FailedBuild
	}
	if ev.Package == "" {
		return
	}
	p := s.pkgs[ev.Package]
	if p == nil {
		p = &pkg{running: make(map[string]bool), failed: make(map[string]bool)}
		s.pkgs[ev.Package] = p
	}
	if text, ok := strings.CutPrefix(ev.Output, cpuPrefix); ok {
		if used, err := time.ParseDuration(strings.TrimSpace(text)); err == nil {
			s.cpu[ev.Package] += used
			return
		}
	}
	if s.verbose {
		s.printf("%s", ev.Output)
	}
	if ev.Test == "" {
		switch ev.Action {
		case "output":
			if strings.Contains(ev.Output, "[no test files]") {
				p.noTests = true
			}
			p.out = append(p.out, line{"", ev.Output})
		case "pass", "fail", "skip":
			s.endPackage(ev)
		}
		return
	}
	name := ev.Package + "." + ev.Test
	switch ev.Action {
	case "run":
		p.running[ev.Test] = true
	case "output":
		p.out = append(p.out, line{ev.Test, ev.Output})
		// A PROOF line holds a result that is printed even if the test passes.
		if _, text, ok := strings.Cut(ev.Output, ": PROOF "); ok {
			s.printf("proof %s: %s\n", ev.Test, strings.TrimSpace(text))
		}
	case "pass":
		delete(p.running, ev.Test)
		s.time(ev)
		s.passed++
		p.passed++
	case "fail":
		delete(p.running, ev.Test)
		s.time(ev)
		p.failed[ev.Test] = true
		s.fail(name + lastWords(p.out, ev.Test))
	case "skip":
		delete(p.running, ev.Test)
		reason, excluded := strings.CutPrefix(skipReason(p.out, ev.Test), excludedPrefix)
		if !excluded {
			p.failed[ev.Test] = true
			p.out = append(p.out, line{ev.Test, "a selected test must not be skipped; assign it to a tier with testproc.Tier\n"})
			s.fail(name + " (skipped: " + reason + ")")
			return
		}
		if s.checkNotSelected != nil {
			if err := s.checkNotSelected(ev.Package, ev.Test, reason); err != nil {
				s.fail(fmt.Sprintf("%s never runs, because %v", name, err))
				return
			}
		}
		s.notSelected++
		s.addSkip(reason, name)
	}
}

func (s *summary) fail(name string) {
	s.failed++
	s.cmdFailures++
	s.failures = append(s.failures, name)
}

// lastWords returns the last lines that a test wrote. They are repeated in the list of failures
// because the middle of a long log may be truncated. Lines without a source location, such as the
// tail of a process's log, are used only if there are no other lines. Neither are the headings of
// such logs, which follow the cause of a failure and would displace it.
func lastWords(out []line, test string) string {
	var told, rest []string
	for _, l := range out {
		t := strings.TrimSpace(l.text)
		if l.test != test || t == "" || strings.HasPrefix(t, "=== ") || strings.HasPrefix(t, "--- ") {
			continue
		}
		t = "\n      " + t[:min(len(t), 500)]
		if location.MatchString(l.text) && !strings.HasSuffix(t, "last output:") {
			told = append(told, t)
		} else {
			rest = append(rest, t)
		}
	}
	if len(told) == 0 {
		told = rest
	}
	return strings.Join(told[max(0, len(told)-8):], "")
}

// time records the duration of a top-level test. Subtests are omitted because their time is
// included in their parent's.
func (s *summary) time(ev event) {
	if !strings.Contains(ev.Test, "/") {
		s.timings = append(s.timings, timing{ev.Package + "." + ev.Test, time.Duration(ev.Elapsed * float64(time.Second))})
	}
}

// endPackage records the result of a package and prints it, with the output of any failures.
func (s *summary) endPackage(ev event) {
	p := s.pkgs[ev.Package]
	delete(s.pkgs, ev.Package)

	for _, t := range sortedKeys(p.running) {
		p.failed[t] = true
		s.fail(ev.Package + "." + t + " (did not end)")
	}
	switch {
	case ev.FailedBuild != "":
		s.fail(ev.Package + " (does not build)")
		if !s.told[ev.FailedBuild] {
			s.told[ev.FailedBuild] = true
			s.printf("%s", strings.Join(s.builds[ev.FailedBuild], ""))
		}
	case ev.Action == "fail" && len(p.failed) == 0:
		s.fail(ev.Package + " (outside any test)")
	}

	if !p.noTests {
		s.npkgs++
	}
	bad := ev.Action == "fail" || len(p.failed) > 0
	if bad {
		if !s.verbose {
			s.printOutput(p)
		}
		s.printf("FAIL  %-60s %7.2fs\n", ev.Package, ev.Elapsed)
		return
	}
	switch {
	case p.noTests:
	case p.passed == 0 && ev.Action == "skip":
		s.printf("skip  %-60s\n", ev.Package)
	default:
		s.printf("ok    %-60s %7.2fs\n", ev.Package, ev.Elapsed)
	}
}

// printOutput prints the output of the failed tests, of their parents and of the package itself, in
// its original order.
func (s *summary) printOutput(p *pkg) {
	last := ""
	for _, l := range p.out {
		if strings.HasPrefix(l.text, "=== ") || (l.test != "" && !p.failed[l.test]) {
			continue
		}
		if l.test != last && l.test != "" {
			s.printf("=== %s\n", l.test)
		}
		last = l.test
		s.printf("%s", l.text)
	}
}

// commandFailed handles a test command that ended with an error. The error counts as a failure only
// if no event has already explained it.
func (s *summary) commandFailed(argv []string, err error) {
	var exit *exec.ExitError
	if errors.As(err, &exit) && s.cmdFailures > 0 {
		return
	}
	s.printf("testsum: %s: %v\n", strings.Join(argv, " "), err)
	s.fail(strings.Join(argv, " "))
}

// excludedPrefix is testproc.ExcludedPrefix, which only tests may import.
const excludedPrefix = "not selected: "

// cpuPrefix starts the line in which internal/cmd/newsession reports a package's CPU time.
const cpuPrefix = "newsession: CPU time "

// location is the "    file.go:12: " that package testing puts before a log line.
var location = regexp.MustCompile(`^\s*[\w.-]+\.go:\d+: `)

// skipReason returns the message of the test's skip: the line that testproc wrote if there
// is one, because cleanup functions may log after it, and otherwise the last line.
func skipReason(out []line, test string) string {
	reason := "no reason given"
	for _, l := range out {
		if l.test != test || !location.MatchString(l.text) {
			continue
		}
		reason = strings.TrimSpace(location.ReplaceAllString(l.text, ""))
		if strings.HasPrefix(reason, excludedPrefix) {
			break
		}
	}
	return reason
}

func (s *summary) addSkip(reason, name string) {
	for _, k := range s.skips {
		if k.reason == reason {
			k.tests = append(k.tests, name)
			return
		}
	}
	s.skips = append(s.skips, &skip{reason, []string{name}})
}

// finish prints the summary and returns the exit status.
func (s *summary) finish(slowest int) int {
	for _, k := range s.skips {
		more := ""
		if n := len(k.tests); n > 1 {
			more = fmt.Sprintf(" and %d more", n-1)
		}
		s.printf("%s%s [%s%s]\n", excludedPrefix, k.reason, k.tests[0], more)
	}

	s.printLongest(s.timings, slowest, "slowest tests")
	s.printLongest(timings(s.cpu), 10, "packages with the most CPU time, including their child processes")
	s.printLongest(timings(s.suites), len(s.suites), "suites, with their wall times")

	if len(s.failures) > 0 {
		s.printf("\nFailed:\n")
		for _, f := range s.failures {
			s.printf("  %s\n", f)
		}
	}
	status := 0
	if s.failed > 0 {
		status = 1
	}
	if s.passed+s.failed == 0 {
		s.printf("\ntestsum: no test ran; check the packages, the -run pattern, the count and BLOCKHOUSE_TIER\n")
		status = 1
	}
	s.printf("\n%d packages in %s, %d tests not selected\n", s.npkgs, time.Since(s.start).Round(time.Second), s.notSelected)
	s.printf("%d passed, %d failed\n", s.passed, s.failed)
	return status
}

func timings(byName map[string]time.Duration) (all []timing) {
	for _, name := range sortedKeys(byName) {
		all = append(all, timing{name, byName[name]})
	}
	return all
}

// printLongest prints the n longest timings under a heading.
func (s *summary) printLongest(all []timing, n int, heading string) {
	slices.SortStableFunc(all, func(a, b timing) int { return cmp.Compare(b.took, a.took) })
	if n = min(n, len(all)); n > 0 {
		s.printf("\nThe %d %s:\n", n, heading)
		for _, t := range all[:n] {
			s.printf("%8.2fs  %s\n", t.took.Seconds(), t.name)
		}
	}
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}
