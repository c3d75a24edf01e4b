package testproc

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

// reportMarkers begin the reports of the race detector and of a failed assertion.
var reportMarkers = [][]byte{[]byte("WARNING: DATA RACE"), []byte(invariants.Prefix)}

// maxReport is the number of bytes that are shown after the first line of a report.
const maxReport = 8 << 10

// checkLog fails the test if a child or one of its descendants has logged a data race or a violated
// invariant. A test would rarely notice either, because the race detector lets the process continue,
// and because a cluster restarts a worker that has panicked.
func checkLog(t testing.TB, path string) {
	t.Helper()
	switch report, err := firstReport(path); {
	case errors.Is(err, fs.ErrNotExist): // the test has removed the child's directory
	case err != nil:
		t.Errorf("check a child's log: %v", err)
	case report != "":
		t.Errorf("%s: %s", path, report)
	}
}

// firstReport returns the beginning of the first report in a log file, or "" if there is none.
func firstReport(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	for r := bufio.NewReader(f); ; {
		line, err := r.ReadBytes('\n')
		switch {
		case slices.ContainsFunc(reportMarkers, func(marker []byte) bool { return bytes.Contains(line, marker) }):
			rest, err := io.ReadAll(io.LimitReader(r, maxReport))
			return string(line) + string(rest), err
		case errors.Is(err, io.EOF):
			return "", nil
		case err != nil:
			return "", err
		}
	}
}
