package testproc

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

// errorLog collects the errors of a test instead of failing it.
type errorLog struct {
	testing.TB
	text string
}

func (l *errorLog) Errorf(format string, a ...any) { l.text += fmt.Sprintf(format, a...) }

// errorsOf runs a child to its end, and returns the errors that its cleanup reports.
func errorsOf(t *testing.T, args ...string) string {
	var log errorLog
	t.Run("child", func(t *testing.T) {
		log.TB = t
		_ = Start(&log, Spec{Name: "child", Args: args}).Wait(time.Minute) // the exit status must not matter
	})
	return log.text
}

func TestAViolatedInvariantInAChildFailsTheTest(t *testing.T) {
	if got := errorsOf(t, "echo", "ready"); got != "" {
		t.Errorf("a sound child fails the test: %s", got)
	}
	got := errorsOf(t, "printf", `ready\npanic: %sno primary\nstack`, invariants.Prefix)
	if !strings.HasSuffix(got, "no primary\nstack") {
		t.Errorf("the errors are %q, want the panic and its stack", got)
	}
}

func TestADataRaceInAChildFailsTheTest(t *testing.T) {
	Tier(t, Integration) // the race detector needs gcc
	const source = `package main
import "time"
var n int
func main() {
	done := make(chan bool)
	count := func() { for range 100 { n++; time.Sleep(time.Millisecond) }; done <- true }
	go count(); go count()
	<-done; <-done
}`
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "racy.go"), []byte(source), 0o644); err != nil {
		t.Fatal(err)
	}
	racy := filepath.Join(dir, "racy")
	if err := (Program{Package: "racy.go", Dir: dir, Race: true}).Build(racy); err != nil {
		t.Fatal(err)
	}
	if got := errorsOf(t, racy); !strings.Contains(got, "racy.go:6") {
		t.Errorf("the errors are %q, want the line of the race", got)
	}
}
