package lab

import (
	"errors"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
)

// TestLVMTutorial runs the commands of docs/manual/coming-from-tgt-and-cman.md verbatim, from
// lvmconf to gfs_tool df. They create a filesystem on a shared volume, which a second host then
// mounts too.
func TestLVMTutorial(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	const page = "docs/manual/coming-from-tgt-and-cman.md"
	blocks, err := docrun.Read("../../" + page)
	if err != nil {
		t.Fatal(err)
	}
	named := func(c *cluster.Cluster) { c.Name = "gfscluster" }
	v := newLVMHosts(t, 2, 1100<<20, Config{Lifetime: 3 * DefaultLifetime}, named)
	one, two := v.hosts[0], v.hosts[1]
	one.MustRun("clusteradm compat install ~/compat; mkdir /mnt/gfs")

	const first, last = "lvmconf --enable-cluster", "gfs_tool df /mnt/gfs"
	ran, at := 0, ""
	for _, b := range blocks {
		for _, c := range b.Commands {
			if ran == 0 && c.Text != first || at == last {
				continue
			}
			out, err := one.Run("export PATH=~/compat:$PATH\nexec <<<y\n" + c.Text)
			code := 0
			if exit := (*ExitError)(nil); errors.As(err, &exit) {
				code = exit.Code
			} else if err != nil {
				t.Fatalf("$ %s\n%s%v", c.Text, out, err)
			}
			if b.Kind == docrun.Host { // the page does not show the output of the host's own tools
				c.Want = []string{"…"}
			}
			if err := c.Check(out, code); err != nil {
				t.Fatalf("%s: %v", page, err)
			}
			ran, at = ran+1, c.Text
		}
	}
	if at != last {
		t.Fatalf("%s: %d lines ran; the last one is %q", page, ran, at)
	}
	v.step("%d lines ran as they stand", ran)

	one.MustRun("lvchange -asy vg0/gfslv; echo shared >/mnt/gfs/file")
	two.MustRun("clusteradm lvm enable; vgchange --lockstart vg0; lvchange -asy vg0/gfslv")
	two.MustRun("mkdir /mnt/gfs; clusteradm compat mount.gfs2 /dev/vg0/gfslv /mnt/gfs")
	if out := two.MustRun("cat /mnt/gfs/file"); !strings.Contains(out, "shared") {
		t.Errorf("the second host reads %q", out)
	}
	v.step("a second host has the filesystem")
	one.MustRun("umount /mnt/gfs")
	two.MustRun("umount /mnt/gfs")
}
