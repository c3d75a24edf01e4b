package lab

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// refuses is a shell function. "refuses TEXT COMMAND…" checks that the command fails with the text.
const refuses = `refuses() { want=$1; shift; if out=$("$@" 2>&1); then echo "$* succeeded"; return 1; fi
	grep -q "$want" <<<"$out" || { echo "$*: $out"; return 1; }; }
`

// TestDiskClaims has two kernels compete for one disk, and then lets a damaged inode crash one of
// them while the other has the filesystem in use.
func TestDiskClaims(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	f := newSharedFS(t, "10.99.0.1/24")
	f.c = cluster.New(t, 1, cluster.Within(f.l.Net.Hub(), f.br.IP()), slow("10s")).Up()
	f.launch(2, Config{Lifetime: 2 * DefaultLifetime}, api.LUNCreate{Replicas: 1})
	f.silence()
	one, two := f.hosts[0], f.hosts[1]
	run := func(h *host, script string) { h.MustRun(refuses + eventually + "D=" + h.disk + "\n" + script) }

	run(two, `mkdir /mnt/g/d; echo x >/mnt/g/d/bad; umount /mnt/g
for tool in 'fsck-gfs -y' 'fsck-gfs -y --even-if-mounted' 'tunegfs2 -o lockproto=lock_nolock' gfs2_jadd 'mkfs-gfs -O -p lock_nolock'; do
	refuses 'is mounted on host1' clusteradm compat $tool $D
done
refuses 'is mounted on host1' clusteradm compat mount.gfs2 $D /mnt/g -o ro,lockproto=lock_nolock
refuses 'busy\|already mounted' mount -i -t gfs2 -o locktable=`+f.c.Name+`:other $D /mnt/g`)
	f.step("no tool writes under a mount")

	run(one, "umount /mnt/g; dmesg -n 3; eventually test ! -e /run/blockhouse/crash-ready")
	run(two, `clusteradm fs edit $D /d/bad di_height=66
mkfifo /tmp/answer; clusteradm compat fsck-gfs $D <>/tmp/answer >/tmp/fsck.out 2>&1 & echo $! >/tmp/fsck.pid
eventually grep -q y/n /tmp/fsck.out`)
	run(one, `refuses 'fsck-gfs .* on host2 is writing' clusteradm compat mount.gfs2 $D /mnt/g
refuses 'busy\|already mounted' mount -i -t gfs2 $D /mnt/g`)
	run(two, "kill -9 $(cat /tmp/fsck.pid)")
	run(one, "eventually clusteradm compat mount.gfs2 $D /mnt/g")
	f.step("no host mounts under a tool, and the claim of a killed tool ends")

	run(two, `clusteradm compat mount.gfs2 $D /mnt/g -o lockproto=lock_dlm,locktable=`+f.c.Name+`:fs1; mkdir /mnt/bound
(cd /mnt/g/d; exec sleep 1000) >/dev/null 2>&1 & echo $! >/tmp/inside.pid
unshare -m sh -c 'mount --bind /mnt/g/d /mnt/bound; touch /tmp/bound; exec sleep 1000' >/dev/null 2>&1 & echo $! >/tmp/outside.pid
eventually test -e /tmp/bound`)
	run(one, "test $(cat /proc/sys/kernel/panic) != 0; test $(cut -f1 /proc/sys/kernel/printk) = 4")
	one.Start("ls -l /mnt/g/d")
	var problem api.Problem
	f.c.Wait("the filesystem is out of service", time.Minute, func() (bool, string) {
		s, err := f.c.Nodes[0].Status()
		i := slices.IndexFunc(s.Problems, func(p api.Problem) bool { return p.Code == api.ProblemFilesystemOutOfService })
		if i >= 0 {
			problem = s.Problems[i]
		}
		return err == nil && i >= 0, cluster.JSON(s.Problems)
	})
	if !strings.Contains(problem.Cause, "host1 crashed") || !strings.Contains(problem.Cause, "consistency error") ||
		!strings.HasPrefix(problem.Command, "fsck-gfs -y /dev/disk/") {
		t.Errorf("status reports %+v", problem)
	}
	run(two, `eventually test ! -e /sys/fs/gfs2/`+f.c.Name+`:fs1
test ! -e /proc/$(cat /tmp/inside.pid)/cwd; test -e /proc/$(cat /tmp/outside.pid)/cwd
refuses 'out of service' clusteradm compat mount.gfs2 $D /mnt/g
rc=0; clusteradm compat fsck-gfs -y $D || rc=$?; test $rc = 1
clusteradm compat mount.gfs2 $D /mnt/g; ls -lR /mnt/g; umount /mnt/g`)
	f.step("the second host survives the damage that crashed the first")
}
