package cluster

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// Tags are the build tags of the binaries that Bin builds. With the tag mutations,
// BLOCKHOUSE_MUTATION can switch a safety rule off; without that variable every rule is on.
// A TestMain sets Tags to "" to get the binaries that users run.
var Tags = "mutations,invariants"

// RaceDetector makes Bin build clusterd with the race detector. A data race in a control process
// or a worker then fails the test. Only a TestMain may set it.
var RaceDetector = os.Getenv("BLOCKHOUSE_RACE_DAEMONS") == "1"

var build struct {
	sync.Once
	dir string
	err error
}

// Bin builds clusterd, clusteradm and mkfs-gfs once per test process and returns their
// directory. It assigns the test to the integration tier.
func Bin(t testing.TB) string {
	t.Helper()
	testproc.Tier(t, testproc.Integration)
	return binaries(t)
}

func binaries(t testing.TB) string {
	t.Helper()
	build.Do(func() { build.err = compile() })
	if build.err != nil {
		t.Fatalf("build binaries: %v", build.err)
	}
	return build.dir
}

// dependOnSources opens every source directory. `go test` reuses a result until a file or directory
// that the test process opened has changed, and it does not see what the compiler reads.
func dependOnSources() error {
	root, err := testproc.ModuleRoot()
	if err != nil {
		return err
	}
	return filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != root && strings.HasPrefix(d.Name(), ".") {
			return fs.SkipDir
		}
		return nil // an unreadable directory holds no source of the binaries
	})
}

func compile() (err error) {
	if err := dependOnSources(); err != nil {
		return err
	}
	if build.dir, err = os.MkdirTemp("", "blockhouse-bin-"); err != nil {
		return err
	}
	// Some tests run the binaries as another user.
	if err := os.Chmod(build.dir, 0o755); err != nil {
		return err
	}
	for _, name := range []string{"clusterd", "clusteradm", "mkfs-gfs"} {
		program := testproc.Program{Package: "github.com/blockhouse-san/blockhouse/cmd/" + name, Tags: Tags}
		program.Race = RaceDetector && name == "clusterd"
		program.Static = Tags == "" && !program.Race // the packages that `make build` has compiled
		if err := program.Build(filepath.Join(build.dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// Clean removes the binaries that Bin built. TestMain calls it at the end.
func Clean() {
	if build.dir != "" {
		_ = os.RemoveAll(build.dir)
	}
}
