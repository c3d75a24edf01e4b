package packaging

import (
	"os"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestRPMRunsTheDemo upgrades to an RPM with the real binaries, runs the demo with the installed
// files, and removes the package.
func TestRPMRunsTheDemo(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // linking and compressing the binaries takes half a minute
	recorder, bin := buildRecorder(t), t.TempDir()
	for _, name := range []string{"clusterd", "clusteradm", "mkfs-gfs"} {
		if err := (testproc.Program{Package: "../../cmd/" + name, Static: true}).Build(bin + "/" + name); err != nil {
			t.Fatal(err)
		}
	}
	r := newRoot(t, recorder)
	r.run(rpm+`-i "$2"`, buildPackage(t, "rpm", "9.0.0~pre", recorder))
	r.run(rpm+`-U "$2"`, buildPackage(t, "rpm", "9.0.0", bin))
	r.run(rpm + "--verify blockhouse")

	home, err := os.MkdirTemp("", "bh") // short, because socket paths have a length limit
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { must(t, `rm -rf "$1"`, home) })
	const demo = `PATH=$1/usr/sbin:$PATH; clusteradm demo --dir "$2/demo" `
	func() {
		defer func() { r.run(demo+"down", home) }()
		if out := r.run(demo+"up", home).output; !strings.Contains(out, "cluster: demo") {
			t.Errorf("demo up has not printed the status:\n%s", out)
		}
	}()

	r.run(rpm + "-e blockhouse")
	if left := r.run(`cd "$1"; find usr -path '*blockhouse*' -o -name 'cluster*' -o -name '*-gfs*'`).output; left != "" {
		t.Errorf("the removal has left:\n%s", left)
	}
}
