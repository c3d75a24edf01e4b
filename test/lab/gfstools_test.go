package lab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestGFSToolsOnAMount runs the GFS2 tools on a filesystem that the kernel has mounted, using the
// commands of old tutorials: mount -t gfs, gfs_tool, gfs2_grow and gfs2_jadd.
func TestGFSToolsOnAMount(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2")
	l := New(t)
	l.Build("./cmd/clusteradm")
	l.Build("./cmd/mkfs-gfs")
	image := filepath.Join(t.TempDir(), "disk")
	if err := os.WriteFile(image, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(image, 256<<20); err != nil {
		t.Fatal(err)
	}
	g := l.Boot(Config{Name: "host1", MemMB: 256, Modules: []string{"gfs2"}, Disks: []string{image}})[0]
	step := func(name, script string, want ...string) {
		t.Helper()
		out := g.MustRun(script)
		for _, w := range want {
			no := strings.TrimPrefix(w, "!")
			if strings.Contains(out, no) == (no != w) {
				t.Errorf("%s: want %q in:\n%s", name, w, out)
			}
		}
	}
	step("prepare", `for n in mount.gfs mount.gfs2; do ln -s /lab/bin/clusteradm /sbin/$n; done
for n in gfs_tool gfs2_grow gfs2_jadd gfs_mkfs; do ln -s /lab/bin/clusteradm /usr/local/bin/$n; done
mkdir "/mnt/a b"
PATH=/usr/local/bin:$PATH
gfs_mkfs -O -q -p lock_dlm -t c:f -j 1 -J 8 /dev/ubda 40960`)
	// The filesystem belongs to a cluster, but this host is not in one.
	step("lock_dlm", `! mount -t gfs /dev/ubda "/mnt/a b" 2>&1`,
		"belongs to cluster c, but clusterd on this host does not respond", "next: systemctl start clusterd")
	step("mount", `mount -t gfs -o lockproto=lock_nolock,acl,num_glockd=4 /dev/ubda "/mnt/a b" 2>&1
grep gfs2 /proc/self/mounts; umount "/mnt/a b"`, `/mnt/a\040b gfs2 rw,`, ",acl", "option num_glockd is ignored")
	step("margs", `PATH=/usr/local/bin:$PATH
gfs_tool margs "lockproto=lock_nolock,acl,noatime"
mount -t gfs2 /dev/ubda "/mnt/a b"
grep gfs2 /proc/self/mounts; umount "/mnt/a b"
! mount -t gfs2 /dev/ubda "/mnt/a b" 2>&1`, "noatime", ",acl", "belongs to cluster c") // once only

	step("use", `PATH=/usr/local/bin:$PATH; M="/mnt/a b"
mount -t gfs -o lockproto=lock_nolock,acl /dev/ubda "$M"
head -c 3M /dev/urandom >"$M/data"; sha256sum <"$M/data" >/tmp/sum
gfs_tool df "$M"`, "/mnt/a b:\n", `  SB lock proto = "lock_dlm"`, `  Mounted lock proto = "lock_nolock"`, "  Journals = 1\n", "  Resource Groups = 2\n")
	step("freeze", `PATH=/usr/local/bin:$PATH; M="/mnt/a b"
gfs_tool freeze "$M"; gfs_tool df "$M" >/dev/null
(echo x >"$M/late"; echo written) & sleep 0.5; echo thaw
gfs_tool unfreeze "$M"; wait`, "thaw\nwritten\n")
	step("grow", `PATH=/usr/local/bin:$PATH; M="/mnt/a b"
gfs2_grow "$M"; df -m "$M" | tail -1
gfs2_jadd -j 2 -J 8 "$M"
! gfs2_jadd -j 2 -J 1024 "$M" 2>&1
gfs_tool df "$M"; gfs_tool journals "$M"; ls /tmp`,
		"The file system will grow by", "gfs2_grow complete.", "Old journals: 1\nNew journals: 3\n",
		"Insufficient space on the device to add 2 1024MB journals", "  Journals = 3\n",
		"journal2 - 8MB\n3 journal(s) found.\n", "!gfs2meta")
	// gfs2_jadd leaves a consistent filesystem whenever it is killed, and the next run can
	// continue.
	step("killed", `PATH=/usr/local/bin:$PATH; M="/mnt/a b"
for i in 1 3 5 7; do gfs2_jadd -J 8 "$M" >/dev/null & sleep 0.$i; kill -9 $! || true; wait $! || true; done
gfs2_jadd -J 8 "$M"`, "New journals: ")
	step("gfs_tool", `PATH=/usr/local/bin:$PATH; M="/mnt/a b"; cd "$M"
gfs_tool list; gfs_tool version; gfs_tool getsb .; gfs_tool sb . table
gfs_tool jindex "$M"; gfs_tool rindex "$M"; gfs_tool quota "$M"
gfs_tool settune "$M" quota_quantum 33; gfs_tool gettune "$M"
mkdir d; gfs_tool setflag inherit_jdata d; gfs_tool setflag noatime data; lsattr -d d data
echo journaled >d/f; gfs_tool clearflag noatime data; gfs_tool stat d/f; gfs_tool layout data
! gfs_tool counters "$M" 2>&1; ! gfs_tool lockdump "$M" 2>&1; gfs_tool reclaim "$M"; gfs_tool shrink "$M"
! gfs_tool sb . proto lock_nolock -y 2>&1; ! gfs_tool setflag directio data 2>&1; ! gfs_tool stat /etc/passwd 2>&1
clusteradm fs dump "$M" /d/f; ! clusteradm fs edit /dev/ubda root di_nlink=5 2>&1; ! clusteradm fs edit "$M" root di_nlink=5 --force 2>&1`,
		"98:0 c:f\n", "  sb_bsize = 4096\n", `lock table name = "c:f"`, "Journal 2:\n", "RG 2:\n",
		" user         0:  limit:", "quota_quantum = 33\n", "------j---", "di_flags = 0x00000001", "  data     ",
		"this kernel was built without debugfs", "is mounted on /mnt/a b: the kernel caches",
		"GFS2 has no flag directio", "/etc/passwd: not a mounted gfs2", "  di_size               10                  0xa\n",
		"fs edit: /dev/ubda is mounted on /mnt/a b: unmount it on every node first")
	step("after", `M="/mnt/a b"; fallocate -l 150M "$M/more"; sha256sum <"$M/data" | cmp - /tmp/sum; umount "$M"
fsck.gfs2 -n /dev/ubda 2>&1`, "complete", "!rror")
	if c := complaint.FindString(g.Console()); c != "" {
		t.Errorf("the kernel complains: %s", c)
	}
	step("withdraw", `M="/mnt/a b"; mount -i -t gfs2 -o lockproto=lock_nolock /dev/ubda "$M"
/usr/local/bin/gfs_tool withdraw "$M"; ! ls "$M" 2>&1; umount "$M"`, "Input/output error")
	if err := g.Poweroff(); err != nil {
		t.Error(err)
	}
}
