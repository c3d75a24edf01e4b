package lab

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// mounted lists the sizes and mkfs-gfs options of the filesystems that the kernel mounts.
// The last one has 640 MiB of bitmaps, so only the soak tier creates it.
var mounted = []struct {
	size int64
	args string
}{
	{64 << 20, ""},
	{100 << 20, "-b 512"},
	{100 << 20, "-b 512 -o format=1801"},
	{200 << 20, "-b 1024 -j 3"},
	{200 << 20, "-b 2048 -j 2 -J 16"},
	{1 << 30, "-o format=1801"},
	{1 << 30, "-o format=1802 -j 5"},
	{3 << 30, "-r 32"},
	{3 << 30, "-r 2048"},
	{3 << 30, "-o sunit=65536,swidth=262144"},
	{1 << 30, "-c 4 -j 2"},
	{1<<30 + 12345*512, "-o align=0"},
	{10 << 40, "-j 2 -J 64"},
}

// TestKernelMountsOurs checks that the kernel can mount and write to the filesystems that mkfs-gfs
// creates, and that neither fsck finds a problem afterward.
func TestKernelMountsOurs(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2")
	l := New(t)
	mounted := mounted
	if !testproc.Selected(t, testproc.Soak) {
		mounted = mounted[:len(mounted)-1]
	}
	mkfs := l.Build("./cmd/mkfs-gfs")
	// The guest uses loop devices over host files, whose changes it sees immediately.
	var script strings.Builder
	script.WriteString("set -e\nmodprobe loop max_loop=0 2>/dev/null || true\nmkdir -p /mnt/g\n")
	path := func(i int) string { return filepath.Join(l.Share, fmt.Sprintf("img%d", i)) }
	for i, m := range mounted {
		if err := os.WriteFile(path(i), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Truncate(path(i), m.size); err != nil {
			t.Fatal(err)
		}
		args := append(strings.Fields("-O -q -p lock_nolock "+m.args), path(i))
		if out, err := exec.Command(mkfs, args...).CombinedOutput(); err != nil {
			t.Fatalf("mkfs-gfs %s: %v\n%s", m.args, err, out)
		}
		fmt.Fprintf(&script, `mount -t gfs2 -o loop %s /mnt/g
mkdir /mnt/g/d; for i in $(seq 30); do echo $i >/mnt/g/d/file$i; done
head -c 3000000 /dev/zero | tr '\0' x >/mnt/g/large; rm /mnt/g/d/file7
test $(ls /mnt/g/d | wc -l) = 29
umount /mnt/g
echo mounted %d
`, l.InGuest(path(i)), i)
	}
	g := l.Boot(Config{Name: "mounts", Timeout: 4 * time.Minute, Modules: []string{"loop", "gfs2"}})[0]
	out := g.MustRun(script.String())
	if n := strings.Count(out, "mounted "); n != len(mounted) {
		t.Fatalf("%d of %d\n%s", n, len(mounted), out)
	}
	for i, m := range mounted {
		d, err := disk.Open(path(i), false)
		if err != nil {
			t.Fatal(err)
		}
		res, err := fsck.Check(context.Background(), d, fsck.Config{Report: func(s string) { t.Errorf("%s: %s", m.args, s) }})
		if err != nil || res.Replayed != 0 {
			t.Errorf("%s: %+v %v", m.args, res, err)
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
		if m.size > 1<<40 {
			continue // fsck.gfs2 would need a gigabyte of memory and show nothing new
		}
		if out, err := exec.Command(mustFind(t, "fsck.gfs2"), "-n", path(i)).CombinedOutput(); err != nil {
			t.Errorf("%s: fsck.gfs2 %v\n%s", m.args, err, out)
		}
	}
}

// TestReplayAsTheKernel kills a guest whose journal is dirty. Our replay and another kernel's
// replay at mount must produce the same blocks, except for those that a mount writes anyway.
func TestReplayAsTheKernel(t *testing.T) {
	t.Parallel()
	l := New(t)
	mkfs := l.Build("./cmd/mkfs-gfs")
	img := filepath.Join(l.Share, "img")
	if err := os.WriteFile(img, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(img, 48<<20); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(mkfs, "-O", "-q", "-p", "lock_nolock", "-j", "2", "-J", "8", img).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	cfg := Config{Name: "writer", Timeout: 3 * time.Minute, Modules: []string{"gfs2"}, Disks: []string{img}}
	g := l.Boot(cfg)[0]
	// Delete old files and create new ones, so that the journal contains metadata and revokes. The
	// disk is nearly full, so blocks that were journaled as directories are reused for data, which
	// is not journaled. A replay that ignores a revoke destroys that data. However slow this
	// machine is, the kernel must not write the metadata back in place meanwhile, because that
	// would empty the journal.
	g.MustRun(`echo 0 >/proc/sys/vm/dirty_writeback_centisecs
mkdir -p /mnt/g; mount -t gfs2 -o noatime,commit=600 /dev/ubda /mnt/g; cd /mnt/g
mkdir old; for i in $(seq 100); do head -c $((i*100)) /dev/zero >old/file-with-a-name-$i; done
dd if=/dev/zero of=filler bs=1M 2>/dev/null || true; truncate -s -1M filler; sync
for i in $(seq 50); do mkdir new$i; echo data$i >new$i/f; rm old/file-with-a-name-$i; done
ln -s x link; mv old/file-with-a-name-100 new1/
rm -r new2 new3 new4 new5 new6 new7 new8 new9; echo first >first; sync first
dd if=/dev/urandom of=data bs=64k 2>/dev/null || true; sync data
echo last >new1/f; sync new1/f`)
	if err := g.Kill(); err != nil {
		t.Fatal(err)
	}
	ours, theirs := filepath.Join(l.Share, "ours"), filepath.Join(l.Share, "theirs")
	for _, p := range []string{ours, theirs} {
		if out, err := exec.Command("cp", "--sparse=always", img, p).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	d, err := disk.Open(ours, true)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	f, err := fs.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	st, dirty, err := journal.Recover(d, f, 0)
	if err != nil || !dirty || st.Replayed < 20 {
		t.Fatalf("%+v %v %v: the image proves nothing", st, dirty, err)
	}
	t.Logf("replayed %+v", st)

	cfg.Name, cfg.Disks = "reader", []string{theirs}
	g = l.Boot(cfg)[0]
	// With noatime and no file access, only the mount itself writes.
	g.MustRun("mkdir -p /mnt/g; mount -t gfs2 -o noatime /dev/ubda /mnt/g; umount /mnt/g")
	if err := g.Poweroff(); err != nil {
		t.Fatal(err)
	}
	k, err := disk.Open(theirs, false)
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	// Skip the journal. Each implementation marks it clean differently, and the kernel also
	// journals the mount and the unmount.
	skip := map[uint64]string{}
	j, err := journal.Open(f, 0)
	if err != nil {
		t.Fatal(err)
	}
	for b := range j.Blocks() {
		skip[j.Addr(b)] = "journal"
	}
	a, b := make([]byte, 4096), make([]byte, 4096)
	for blk := range f.Blocks() {
		for _, x := range []struct {
			r io.ReaderAt
			p []byte
		}{{d, a}, {k, b}} {
			if _, err := x.r.ReadAt(x.p, int64(blk)<<12); err != nil {
				t.Fatal(err)
			}
		}
		if skip[blk] == "" && !bytes.Equal(a, b) {
			at := 0
			for a[at] == b[at] {
				at++
			}
			t.Errorf("block %d differs from byte %d on: ours %x, the kernel's %x", blk, at, a[at:min(at+16, 4096)],
				b[at:min(at+16, 4096)])
		}
	}
}
