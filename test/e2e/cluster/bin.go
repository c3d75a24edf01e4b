package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// Tags are the build tags of the binaries that Bin builds. With the tag mutations,
// BLOCKHOUSE_MUTATION can switch a safety rule off; without that variable every rule is on.
// A TestMain sets Tags to "" to get the binaries that users run.
var Tags = "mutations,invariants"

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

func compile() (err error) {
	if build.dir, err = os.MkdirTemp("", "blockhouse-bin-"); err != nil {
		return err
	}
	// Some tests run the binaries as another user.
	if err := os.Chmod(build.dir, 0o755); err != nil {
		return err
	}
	const cmd = "github.com/blockhouse-san/blockhouse/cmd/"
	// Leaving out the debug information halves the time to link.
	out, err := exec.Command("go", "build", "-tags", Tags, "-ldflags=-w", "-o", build.dir+"/",
		cmd+"clusterd", cmd+"clusteradm", cmd+"mkfs-gfs").CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
}

// Clean removes the binaries that Bin built. TestMain calls it at the end.
func Clean() {
	if build.dir != "" {
		_ = os.RemoveAll(build.dir)
	}
}
