package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/mutate"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestKernelMountsRepaired lets fsck-gfs repair random damage and the loss of each essential inode.
// The kernel must then be able to mount and walk the filesystem and to create and remove files, and
// a final check must find no problem.
func TestKernelMountsRepaired(t *testing.T) {
	l := New(t)
	base := gfstest.Load(t, gfstest.Clean4096)
	f, err := fs.Open(gfstest.Open(t, base))
	if err != nil {
		t.Fatal(err)
	}
	var list []mutate.Mutation
	wipe := func(name string, addr uint64) {
		list = append(list, mutate.Mutation{What: name + " wiped", Addr: addr, Value: make([]byte, f.Geometry().BlockSize)})
	}
	wipe("master", f.Super.Master.Addr)
	wipe("root", f.Super.Root.Addr)
	for _, name := range []string{"jindex", "per_node", "inum", "statfs", "rindex", "quota"} {
		ip, err := f.System(name)
		if err != nil {
			t.Fatal(err)
		}
		wipe(name, ip.Num.Addr)
	}
	list = append(list, mutate.Draw(t, f, testproc.Count(t, 4), 7)...)

	const batch = 16
	for first := 0; first < len(list); first += batch {
		part := list[first:min(first+batch, len(list))]
		var script strings.Builder
		script.WriteString("set -e\nmodprobe loop 2>/dev/null || true; mkdir -p /mnt/g\n")
		path := func(i int) string { return filepath.Join(l.Share, fmt.Sprintf("img%d", i)) }
		for i, m := range part {
			if out, err := exec.Command("cp", "--sparse=always", base, path(i)).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			repair(t, path(i), m)
			fmt.Fprintf(&script, `mount -t gfs2 -o loop,lockproto=lock_nolock %s /mnt/g
find /mnt/g -ls >/dev/null; mkdir -p /mnt/g/new/d; echo %d >/mnt/g/new/d/f; head -c 100000 /dev/zero >/mnt/g/new/zero; rm -r /mnt/g/new/d
umount /mnt/g; echo mounted %d
`, l.InGuest(path(i)), i, i)
		}
		g := l.Boot(Config{Name: fmt.Sprintf("repaired%d", first), Timeout: 20 * time.Minute, Lifetime: time.Hour,
			Modules: []string{"loop", "gfs2"}})[0]
		out := g.MustRun(script.String())
		if n := strings.Count(out, "mounted "); n != len(part) {
			t.Fatalf("%d of %d from %q on\n%s", n, len(part), part[0].What, out)
		}
		for i, m := range part {
			d := gfstest.Open(t, path(i))
			res, err := fsck.Check(context.Background(), d, fsck.Config{Report: func(s string) {
				t.Errorf("%s: after the kernel had it: %s", m.What, s)
			}})
			if err != nil || res.Replayed != 0 {
				t.Errorf("%s: %+v %v", m.What, res, err)
			}
			if err := os.Remove(path(i)); err != nil {
				t.Error(err)
			}
		}
		if c := complaint.FindString(g.Console()); c != "" {
			t.Fatalf("the kernel complains about one from %q on: %s", part[0].What, c)
		}
		if err := g.Poweroff(); err != nil {
			t.Error(err)
		}
		t.Logf("%d of %d repaired filesystems mounted", first+len(part), len(list))
	}
}

func repair(t *testing.T, path string, m mutate.Mutation) {
	t.Helper()
	d, err := disk.Open(path, true)
	if err != nil {
		t.Fatal(err)
	}
	_, err = d.WriteAt(m.Value, int64(m.Addr)<<12+int64(m.Off))
	if err == nil {
		_, err = fsck.Check(context.Background(), d, fsck.Config{Repair: true, Now: 1700000000})
	}
	if err := errors.Join(err, d.Close()); err != nil {
		t.Fatalf("%s: %v", m.What, err)
	}
}
