package testproc

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// ArtifactEnv is the environment variable that names the directory for test artifacts. The default
// is a directory under os.TempDir.
const ArtifactEnv = "BLOCKHOUSE_ARTEFACTS"

// NoDiskWarning is the environment entry that keeps clusterd from warning about a filling disk, so
// that a test cluster is healthy however full the machine's disk is. Start sets it for every child.
const NoDiskWarning = "BLOCKHOUSE_NO_DISK_WARNING=1"

var artifacts sync.Map // testing.TB → string

// ArtifactDir returns the test's directory for logs and captures. The directory is removed if the
// test passes. If the test fails, the directory is kept and its path is logged. Every call with the
// same t returns the same directory.
func ArtifactDir(t testing.TB) string {
	t.Helper()
	if d, ok := artifacts.Load(t); ok {
		return d.(string)
	}
	root := os.Getenv(ArtifactEnv)
	if root == "" {
		root = filepath.Join(os.TempDir(), fmt.Sprintf("blockhouse-artefacts-%d", os.Getuid()))
	}
	if err := os.MkdirAll(root, 0o755); err != nil {
		t.Fatalf("create artifact directory: %v; set %s to a writable directory", err, ArtifactEnv)
	}
	dir, err := os.MkdirTemp(root, strings.Map(fileRune, t.Name())+"-")
	if err != nil {
		t.Fatalf("create artifact directory: %v; set %s to a writable directory", err, ArtifactEnv)
	}
	// A guest's hostfs and child processes with another UID must be able to read the directory.
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if prev, loaded := artifacts.LoadOrStore(t, dir); loaded {
		_ = os.Remove(dir)
		return prev.(string)
	}
	t.Cleanup(func() {
		artifacts.Delete(t)
		if t.Failed() {
			t.Logf("artifacts kept in %s", dir)
			return
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Errorf("remove artifacts: %v", err)
		}
		_ = os.Remove(root) // succeeds only if it is empty
	})
	return dir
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
