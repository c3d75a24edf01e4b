package test

import (
	"os/exec"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestImage checks that the image is reproducible, that another tool can unpack it, and that the
// driver runs in it.
func TestImage(t *testing.T) {
	testproc.Need(t, "umoci", "tar")
	testproc.NeedRoot(t, "to enter the image")
	c := exec.Command("sh", "-euc", `cp "$2" copy; touch -d yesterday copy
"$1" one.tar 1.0 "$2"; "$1" two.tar 1.0 copy; cmp one.tar two.tar
mkdir layout; tar -xf one.tar -C layout; umoci unpack --image layout:latest bundle
grep -q '"/blockhouse-csi"' bundle/config.json
chroot --userspec 65534:65534 bundle/rootfs /blockhouse-csi --version
if "$1" dynamic.tar 1.0 /bin/sh; then exit 1; fi`, "sh", build(t, "ociimage", "./internal/cmd/ociimage"), driver(t))
	c.Dir = t.TempDir()
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}
