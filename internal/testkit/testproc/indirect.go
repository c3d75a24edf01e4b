package testproc

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Indirect prepares for children that the code under test starts, instead of Start. Those children
// must write to Log and have Env in their environment. The test then fails if they log a data
// race or a violated invariant.
type Indirect struct {
	Log *os.File
	Env []string
}

// NewIndirect creates the log in dir, and closes it when the test finishes. If the test has failed,
// the tail of the log is printed.
func NewIndirect(t testing.TB, name, dir string) Indirect {
	t.Helper()
	log, err := createLog(dir, name)
	if err != nil {
		t.Fatal(err)
	}
	in := Indirect{Log: log, Env: []string{NoDiskWarning}}
	t.Cleanup(func() {
		_ = log.Close() // the log is unbuffered
		checkLog(t, log.Name())
		if t.Failed() {
			t.Logf("%s (%s): last output:\n%s", name, log.Name(), in.Tail(4096))
		}
	})
	return in
}

// Tail returns the whole lines within the last n bytes of the log.
func (in Indirect) Tail(n int) string {
	text, err := os.ReadFile(in.Log.Name())
	if err != nil {
		return err.Error()
	}
	return tail(string(text), n)
}

// createLog creates a new log file for a child.
func createLog(dir, name string) (*os.File, error) {
	path := filepath.Join(dir, fmt.Sprintf("%s-%d.log", strings.Map(fileRune, name), serial.Add(1)))
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return nil, fmt.Errorf("create log: %w", err)
	}
	return f, nil
}
