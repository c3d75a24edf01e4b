package main

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// runGo runs testsum over a real `go test -json` of a module with the given
// files and returns what it printed and its exit status.
func runGo(t *testing.T, files map[string]string, extra ...string) (string, int) {
	t.Helper()
	testproc.Tier(t, testproc.Integration) // the tests compile and link test binaries
	dir := t.TempDir()
	files["go.mod"] = "module example.test/m\n\ngo 1.26\n"
	for name, text := range files {
		p := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(p), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(p, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	args := append([]string{"-slowest", "2", "--", "go", "-C", dir, "test", "-vet=off", "-json"}, extra...)
	args = append(args, "./...")
	var out bytes.Buffer
	status := run(args, &out, t.Output()) // concurrent commands share standard error
	return out.String(), status
}

// lastLine returns the summary line that tools parse.
func lastLine(out string) string {
	lines := strings.Split(strings.TrimRight(out, "\n"), "\n")
	return lines[len(lines)-1]
}

func check(t *testing.T, out string, status, wantStatus int, closing string, want, notWant []string) {
	t.Helper()
	if status != wantStatus {
		t.Errorf("exit status %d, want %d", status, wantStatus)
	}
	if got := lastLine(out); got != closing {
		t.Errorf("closing line %q, want %q", got, closing)
	}
	for _, w := range want {
		if !strings.Contains(out, w) {
			t.Errorf("output lacks %q", w)
		}
	}
	for _, w := range notWant {
		if strings.Contains(out, w) {
			t.Errorf("output has %q", w)
		}
	}
	if t.Failed() {
		t.Logf("output:\n%s", out)
	}
}

const skipFile = `package a
import "testing"
func TestOne(t *testing.T) { t.Log("noise") }
func TestTwo(t *testing.T) { t.Run("sub", func(t *testing.T) {}) }
func TestTgt(t *testing.T) { t.Skip("` + testproc.ExcludedPrefix + `system tier") }
func TestTgtToo(t *testing.T) { t.Log("before"); t.Skip("` + testproc.ExcludedPrefix + `system tier") }
`

func TestPassAndSkip(t *testing.T) {
	t.Parallel()
	out, status := runGo(t, map[string]string{"a/a_test.go": skipFile, "b/b.go": "package b\n"})
	check(t, out, status, 0, "3 passed, 0 failed",
		[]string{"not selected: system tier [example.test/m/a.TestTgt and 1 more]\n", "The 2 slowest tests:",
			", 2 tests not selected\n"},
		[]string{"noise", "Failed:", "example.test/m/b", "skipped"})
	if n := strings.Count(out, "system tier"); n != 1 {
		t.Errorf("the reason for skipping is printed %d times, want once", n)
	}
}

func TestOtherSkipsFail(t *testing.T) {
	t.Parallel()
	out, status := runGo(t, map[string]string{"a/a_test.go": `package a
import "testing"
func TestOne(t *testing.T) {}
func TestTgt(t *testing.T) { t.Skip("tgt is not installed") }
func TestSilent(t *testing.T) { t.SkipNow() }
`})
	check(t, out, status, 1, "1 passed, 2 failed",
		[]string{"a.TestTgt (skipped: tgt is not installed)", "a.TestSilent (skipped: no reason given)"}, nil)
}

func TestFailurePrintsWholeOutput(t *testing.T) {
	t.Parallel()
	out, status := runGo(t, map[string]string{"a/a_test.go": `package a
import ("testing"; "fmt")
func TestQuiet(t *testing.T) { fmt.Println("of the passing test") }
func TestBad(t *testing.T) {
	t.Log("first line")
	t.Run("sub", func(t *testing.T) { fmt.Println("on stdout"); t.Fatal("the cause") })
	t.Run("fine", func(t *testing.T) { t.Log("of the passing subtest") })
}
`})
	check(t, out, status, 1, "2 passed, 2 failed",
		[]string{"first line", "on stdout", "the cause", "example.test/m/a.TestBad/sub\n      a_test.go:6: the cause\n"},
		[]string{"of the passing"})
}

func TestProofsOfPassingTestsAreShown(t *testing.T) {
	t.Parallel()
	out, status := runGo(t, map[string]string{"a/a_test.go": `package a
import "testing"
func TestA(t *testing.T) { t.Log("PROOF 3 of 3"); t.Log("noise") }
`})
	check(t, out, status, 0, "1 passed, 0 failed", []string{"proof TestA: 3 of 3"}, []string{"noise"})
}

func TestBuildFailure(t *testing.T) {
	t.Parallel()
	out, status := runGo(t, map[string]string{
		"a/a.go":      "package a\nfunc f() int { return \"x\" }\n",
		"a/a_test.go": "package a\nimport \"testing\"\nfunc TestA(t *testing.T) {}\n",
		"b/b_test.go": "package b\nimport \"testing\"\nfunc TestB(t *testing.T) {}\n",
	})
	check(t, out, status, 1, "1 passed, 1 failed",
		[]string{"cannot use \"x\"", "example.test/m/a (does not build)"}, nil)
}

func TestFailureOutsideAnyTest(t *testing.T) {
	t.Parallel()
	out, status := runGo(t, map[string]string{"a/a_test.go": `package a
import ("testing"; "os"; "fmt")
func TestMain(m *testing.M) { m.Run(); fmt.Println("found a leaked goroutine"); os.Exit(1) }
func TestA(t *testing.T) {}
`})
	check(t, out, status, 1, "1 passed, 1 failed",
		[]string{"found a leaked goroutine", "example.test/m/a (outside any test)"}, nil)
}

func TestPanicExitAndTimeout(t *testing.T) {
	t.Parallel()
	t.Run("panic", func(t *testing.T) {
		t.Parallel()
		out, status := runGo(t, map[string]string{"a/a_test.go": `package a
import "testing"
func TestA(t *testing.T) { panic("boo") }
`})
		check(t, out, status, 1, "0 passed, 1 failed", []string{"panic: boo", "goroutine "}, nil)
	})
	t.Run("exit", func(t *testing.T) {
		t.Parallel()
		out, status := runGo(t, map[string]string{"a/a_test.go": `package a
import ("testing"; "os")
func TestA(t *testing.T) { os.Exit(3) }
`})
		check(t, out, status, 1, "0 passed, 1 failed", []string{"a.TestA"}, nil)
	})
	t.Run("timeout", func(t *testing.T) {
		t.Parallel()
		out, status := runGo(t, map[string]string{"a/a_test.go": `package a
import "testing"
func TestA(t *testing.T) { t.Parallel(); select {} }
func TestB(t *testing.T) { t.Parallel(); select {} }
`}, "-timeout", "300ms")
		check(t, out, status, 1, "0 passed, 2 failed", []string{"test timed out", "a.TestA", "a.TestB"}, nil)
	})
}

func TestCommandThatCannotRun(t *testing.T) {
	t.Parallel()
	var out, errs bytes.Buffer
	status := run([]string{"--", "/nonexistent/go"}, &out, &errs)
	check(t, out.String(), status, 1, "0 passed, 1 failed", []string{"/nonexistent/go"}, nil)
}

// A command that fails without one event of a failure (no such package, bad
// flag) must not pass because an earlier command was green.
func TestCommandFailsWithoutEvents(t *testing.T) {
	t.Parallel()
	var out, errs bytes.Buffer
	status := run([]string{"--", "printf",
		`{"Action":"pass","Package":"p","Test":"T"}\n{"Action":"pass","Package":"p"}\n`, "--", "false"}, &out, &errs)
	check(t, out.String(), status, 1, "1 passed, 1 failed", []string{"exit status 1"}, nil)
}

func TestNoTestsIsAnError(t *testing.T) {
	t.Parallel()
	var out, errs bytes.Buffer
	status := run([]string{"--", "true"}, &out, &errs)
	check(t, out.String(), status, 1, "0 passed, 0 failed", []string{"no test ran"}, nil)
}

func TestKeepsRawEventsAndForeignLines(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "events")
	var out, errs bytes.Buffer
	const text = `go: downloading nothing\n{"Action":"pass","Package":"p","Test":"T","Elapsed":1.5}\n{"Action":"pass","Package":"p"}\n`
	status := run([]string{"-events", file, "--", "printf", text}, &out, &errs)
	check(t, out.String(), status, 0, "1 passed, 0 failed", []string{"go: downloading nothing\n", "1.50s  p.T"}, nil)
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if want := strings.ReplaceAll(text, `\n`, "\n"); string(raw) != want {
		t.Errorf("events file holds %q, want %q", raw, want)
	}
}

func TestUsage(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{nil, {"--"}, {"-no-such-flag"}, {"-events", "/nonexistent/dir/file", "--", "true"}} {
		var out, errs bytes.Buffer
		if status := run(args, &out, &errs); status != 2 || errs.Len() == 0 {
			t.Errorf("run(%q) = %d with stderr %q, want 2 and a reason", args, status, errs.String())
		}
	}
}

// Each command writes half of a line, and finishes it only after the other has written its half.
func TestConcurrentCommandsKeepTheirLinesWhole(t *testing.T) {
	t.Parallel()
	const script = `cd "$0"; printf '{"Action":"pass",'; touch $1
for i in $(seq 600); do test -e $2 && break; sleep 0.1; done
test -e $2 && printf '"Package":"%s","Test":"T"}\n{"Action":"pass","Package":"%s"}\n' $1 $1`
	dir := t.TempDir()
	var out bytes.Buffer
	status := run([]string{"--", "sh", "-c", script, dir, "a", "b", "--and", "sh", "-c", script, dir, "b", "a", "--and",
		"false"}, &out, os.Stderr)
	check(t, out.String(), status, 1, "2 passed, 1 failed", []string{"false: exit status 1"}, nil)
}

// The last command waits for the second, which must follow the first although that one fails.
func TestAQueueContinuesWhileAnotherRuns(t *testing.T) {
	t.Parallel()
	const pass = `printf '{"Action":"pass","Package":"p","Test":"T"}\n{"Action":"pass","Package":"p"}\n'`
	dir := t.TempDir()
	var out bytes.Buffer
	status := run([]string{"--", "sh", "-c", `sleep 0.2; touch "$0/first"; exit 3`, dir,
		"--then", "mv", dir + "/first", dir + "/second",
		"--and", "sh", "-c", `for i in $(seq 600); do test -e "$0/second" && exec ` + pass + `; sleep 0.1; done`, dir,
	}, &out, os.Stderr)
	check(t, out.String(), status, 1, "1 passed, 1 failed", []string{"exit status 3"}, nil)
}

// This test is not parallel, because the signal reaches every run in the process.
func TestInterruptStartsNoFurtherCommand(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	var out bytes.Buffer
	status := run([]string{"--", "sh", "-c", "kill -INT $PPID; sleep 3", "--then", "echo", "started", "--", "echo", "started"},
		&out, os.Stderr)
	check(t, out.String(), status, 1, "0 passed, 1 failed", []string{"interrupted"}, []string{"started"})
}

// The test leaves the work to an orphan, as a killed control process leaves its workers.
func TestCPUTimeIncludesOrphans(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	newsession := filepath.Join(t.TempDir(), "newsession")
	if err := (testproc.Program{Package: "../newsession"}).Build(newsession); err != nil {
		t.Fatal(err)
	}
	out, _ := runGo(t, map[string]string{"a/a_test.go": `package a
import ("os"; "os/exec"; "testing"; "time")
func TestA(t *testing.T) {
	pid, _ := exec.Command("sh", "-c", "(ulimit -c 0; ulimit -t 2; while :; do :; done) & printf $!").Output()
	for err := error(nil); err == nil; time.Sleep(time.Millisecond) { _, err = os.Stat("/proc/" + string(pid)) }
}
`}, "-exec", newsession)
	if !regexp.MustCompile(`child processes:\n +[1-9]\.\d\ds  example.test/m/a\n`).MatchString(out) {
		t.Errorf("the output does not show the orphan's two seconds:\n%s", out)
	}
}

func TestVerbosePrintsTheOutputOfPassingTests(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	status := run([]string{"-v", "--", "printf", `%s\n`, `{"Action":"output","Package":"p","Test":"T","Output":"seed 7\n"}`,
		`{"Action":"pass","Package":"p","Test":"T"}`, `{"Action":"pass","Package":"p"}`}, &out, os.Stderr)
	check(t, out.String(), status, 0, "1 passed, 0 failed", []string{"seed 7\n"}, nil)
}
