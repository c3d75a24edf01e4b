package testproc

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testreaper"
)

// ArtifactEnv is the environment variable that names the directory for the logs of failed tests. The
// default is a directory under $TMPDIR.
const ArtifactEnv = "BLOCKHOUSE_ARTEFACTS"

// NoDiskWarning is the environment entry that keeps clusterd from warning about a filling disk, so
// that a test cluster is healthy however full the machine's disk is. Start sets it for every child.
const NoDiskWarning = "BLOCKHOUSE_NO_DISK_WARNING=1"

var artifacts sync.Map // testing.TB → string

// ArtifactDir returns the test's directory for logs and captures, which is removed when the test ends.
// If the test fails or is about to time out, the logs in the directory are copied, and the path of the
// copy is logged. Every call with the same t returns the same directory.
func ArtifactDir(t testing.TB) string {
	t.Helper()
	if d, ok := artifacts.Load(t); ok {
		return d.(string)
	}
	dir, err := os.MkdirTemp("", strings.Map(fileRune, t.Name())+"-")
	if err != nil {
		t.Fatalf("create artifact directory: %v", err)
	}
	// A guest's hostfs and child processes with another UID must be able to read the directory.
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if prev, loaded := artifacts.LoadOrStore(t, dir); loaded {
		_ = os.Remove(dir)
		return prev.(string)
	}
	keep := func() {
		standard := filepath.Join(testreaper.SharedTempDir(), fmt.Sprintf("blockhouse-artefacts-%d", os.Getuid()))
		kept := filepath.Join(cmp.Or(os.Getenv(ArtifactEnv), standard), filepath.Base(dir))
		if err := copyLogs(kept, dir); err != nil {
			t.Errorf("keep the logs: %v; set %s to a writable directory", err, ArtifactEnv)
		}
		t.Logf("the logs of %s are kept in %s", dir, kept)
	}
	cancel := beforeTimeout(t, keep)
	t.Cleanup(func() {
		artifacts.Delete(t)
		cancel()
		if t.Failed() {
			keep()
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Errorf("remove artifacts: %v", err)
		}
	})
	return dir
}

// beforeTimeout calls f shortly before the timeout of the test binary, which runs no cleanups. The
// returned function prevents that call, or waits for it.
func beforeTimeout(t testing.TB, f func()) (cancel func()) {
	const lead = 5 * time.Second
	test, ok := t.(interface{ Deadline() (time.Time, bool) })
	if !ok {
		return func() {}
	}
	deadline, ok := test.Deadline()
	if !ok {
		return func() {}
	}
	done := make(chan struct{})
	timer := time.AfterFunc(time.Until(deadline)-lead, func() { defer close(done); f() })
	return func() {
		if !timer.Stop() {
			<-done
		}
	}
}

// copyLogs copies the logs below a directory, with their relative paths.
func copyLogs(to, from string) error {
	return filepath.WalkDir(from, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || !isLog(path) {
			return nil //nolint:nilerr // a test may have broken a disk, and the other logs are still useful
		}
		source, err := os.Open(path)
		if err != nil {
			return err
		}
		defer source.Close()
		path = filepath.Join(to, strings.TrimPrefix(path, from))
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		target, err := os.Create(path)
		if err != nil {
			return err
		}
		_, err = io.Copy(target, source)
		return errors.Join(err, target.Close())
	})
}

// isLog reports whether a file is a log, a packet capture or a screenshot.
func isLog(path string) bool {
	switch filepath.Ext(path) {
	case ".txt", ".pcapng", ".png":
		return true
	case ".log": // the binary write logs of snapshots have this extension too
		f, err := os.Open(path)
		if err != nil {
			return false
		}
		defer f.Close()
		start, err := io.ReadAll(io.LimitReader(f, 64))
		return err == nil && !slices.Contains(start, 0)
	}
	return false
}

var sbinDirs = []string{"/usr/local/sbin", "/usr/sbin", "/sbin"}

// Find searches for an executable in $PATH and then in the sbin directories, which are not in an
// ordinary user's path. It returns a name that contains a slash unchanged.
func Find(name string) (string, error) {
	if strings.ContainsRune(name, '/') {
		return name, nil
	}
	if p, err := exec.LookPath(name); err == nil {
		return p, nil
	}
	for _, d := range sbinDirs {
		p := filepath.Join(d, name)
		if st, err := os.Stat(p); err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0 {
			return p, nil
		}
	}
	return "", fmt.Errorf("program %s is not installed; run make deps", name)
}
