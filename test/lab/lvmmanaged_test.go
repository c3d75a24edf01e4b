package lab

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestLVMManagedFilesystem takes GFS2 on a shared logical volume through its life on two kernels: it is created,
// grown with lvextend and with fs grow, moved, removed and adopted.
func TestLVMManagedFilesystem(t *testing.T) {
	testproc.Tier(t, testproc.System)
	t.Parallel()
	v := newLVMHosts(t, 2, 256<<20, Config{Lifetime: 4 * DefaultLifetime, Modules: []string{"dm_mirror"}})
	one, two := v.hosts[0], v.hosts[1]
	for _, h := range v.hosts {
		h.MustRun("clusteradm lvm enable")
	}
	one.MustRun(eventually + "eventually vgcreate --shared -s 1M vg0 " + one.disk + "; lvcreate -an -n other -L 1M vg0")
	v.refused(one, "already exists", "clusteradm fs create data --hosts host1,host2 --lv vg0/other --size 64M --mount /srv/data")
	v.refused(one, "free", "clusteradm fs create data --hosts host1,host2 --lv vg0/data --size 1G --mount /srv/data")
	one.MustRun("clusteradm fs create data --hosts host1,host2 --lv vg0/data --size 48M --mount /srv/data; echo kept >/srv/data/file")
	v.step("the filesystem is mounted")

	two.MustRun("grep kept /srv/data/file; lvextend -L 80M vg0/data")
	one.MustRun("test $(blockdev --getsize64 /dev/vg0/data) = $((80 << 20)); clusteradm fs grow data --size 112M")
	two.MustRun("fallocate -l 70M /srv/data/large")
	v.step("it has grown on both hosts")

	// The first poller sleeps for longer than the test runs, and a new lvmpolld does not know the move.
	one.MustRun(eventually + `clusteradm fs host remove data host2; lvchange -aey vg0/data
poller() { rm -f /run/lvm/lvmpolld.socket; setsid lvmpolld -f >/dev/null 2>&1 & eventually test -S /run/lvm/lvmpolld.socket; }
poller; pvmove -b -i +1000 -n data /dev/sda /dev/sdb; kill -9 $(cat /run/lvmpolld.pid); rm /run/lvmpolld.pid
poller; lvchange -asy vg0/data --poll n`)
	one.MustRun(eventually + "eventually clusteradm fs host add data host2; lvs -a vg0 >/tmp/lvs; if grep pvmove /tmp/lvs; then exit 1; fi")
	v.step("the second host has returned after the end of an interrupted move")

	two.MustRun("grep kept /srv/data/file; clusteradm fs remove data --yes; test ! -e /dev/vg0/data")
	v.refused(one, "does not contain GFS2", "lvchange -aey vg0/other; clusteradm fs adopt other --hosts host1,host2 --lv vg0/other --mount /srv/other")
	v.refused(two, "locked by other host", "lvchange -asy vg0/other")
	one.MustRun("clusteradm fs adopt again --hosts host1,host2 --lv vg0/data --mount /srv/again")
	two.MustRun("grep kept /srv/again/file")
}
