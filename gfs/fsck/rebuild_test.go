package fsck_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/census"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/populate"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestSystemInodes wipes master, root and each inode below master, including on filesystems whose
// rindex or master does not fit in a dinode. fsck.gfs2 must accept the recreated inodes, and no
// file may be lost.
func TestSystemInodes(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2")
	const files = 600
	all := []string{
		"", "/", "jindex", "per_node", "inum", "statfs", "rindex", "quota", "jindex/journal0", "jindex/journal1",
		"per_node/inum_range1", "per_node/statfs_change0", "per_node/quota_change1", "rindex+", "+rindex", "+jindex per_node",
	}
	for i, size := range []int{512, 1024, 4096} {
		base := gfstest.Make(t, 1600<<20, mkfs.Config{BlockSize: size, Journals: 2, RGMB: 32, JournalMB: 8})
		if err := populate.Fill(gfstest.Open(t, base), files, 1700000000); err != nil {
			t.Fatal(err)
		}
		for k, what := range all {
			if !testproc.Selected(t, testproc.Soak) && k%3 != i && what != "" {
				continue
			}
			t.Run(fmt.Sprintf("%d/%s", size, what), func(t *testing.T) {
				t.Parallel()
				path := copyOf(t, base)
				defer os.Remove(path)
				d := gfstest.Open(t, path)
				f, err := fs.Open(d)
				if err != nil {
					t.Fatal(err)
				}
				var addrs []uint64
				switch {
				case what == "/":
					addrs = append(addrs, f.Super.Root.Addr)
				case strings.HasSuffix(what, "+"): // the file's blocks too
					ip := sysfile(t, f, strings.TrimSuffix(what, "+"))
					addrs = append(addrs, ip.Num.Addr)
					if err := ip.EachBlock(func(a uint64, _ int, _ bool) error {
						addrs = append(addrs, a)
						return nil
					}); err != nil {
						t.Fatal(err)
					}
				case strings.HasPrefix(what, "+"): // master too
					addrs = append(addrs, f.Super.Master.Addr)
					for _, n := range strings.Fields(what[1:]) {
						addrs = append(addrs, sysfile(t, f, n).Num.Addr)
					}
				case what == "":
					addrs = append(addrs, f.Super.Master.Addr)
				default:
					addrs = append(addrs, sysfile(t, f, strings.Split(what, "/")...).Num.Addr)
				}
				quota := sysfile(t, f, "quota").Num
				for _, a := range addrs {
					edit(t, d, f, a, func(b []byte) { clear(b) })
				}
				res, lines := check(t, d, true)
				if res.Problems == 0 || res.Left != 0 {
					t.Fatalf("%+v\n%s", res, lines)
				}
				if again, l := check(t, d, false); again.Problems != 0 {
					t.Fatalf("after repair %+v\n%s\nrepaired was\n%s", again, l, lines)
				}
				gfstest.FsckClean(t, path)
				f.Drop()
				if n, err := f.Journals(); err != nil || n != 2 {
					t.Errorf("%d journals, %v\n%s", n, err, lines)
				}
				if now := sysfile(t, f, "quota").Num; what != "quota" && now != quota {
					t.Errorf("the quotas were in inode %v, there is %v now\n%s", quota, now, lines)
				}
				top := []string{"big"}
				if what == "/" {
					e := firstNamed(t, lookup(t, f, "lost+found"), files/10+2)
					top = []string{"lost+found", e}
				}
				if n := lookup(t, f, top...).Entries; n != files/10+2 {
					t.Errorf("%d entries in %v\n%s", n, top, lines)
				}
				if t.Failed() {
					t.Log(lines)
				}
			})
		}
	}
}

// firstNamed returns the name of the subdirectory with n entries.
func firstNamed(t *testing.T, dir *fs.Inode, n uint32) string {
	t.Helper()
	name := ""
	if err := dir.EachEntry(func(e fs.Entry) error {
		if e.Type != ondisk.DTDir || e.Name == "." || e.Name == ".." {
			return nil
		}
		ip, err := dir.Open(e.Name)
		if err == nil && ip.Entries == n {
			name = e.Name
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	return name
}

// TestBeginningLost simulates an accidental write to the start of the wrong device. It destroys the
// superblock and the first resource group header, and the next header is far away. Every file must
// still be found, even if master, root and the rindex are lost too, in any combination.
func TestBeginningLost(t *testing.T) {
	t.Parallel()
	for _, more := range []string{"", "root rindex", "master", "master root", "master root rindex"} {
		path := gfstest.Make(t, 300<<20, mkfs.Config{RGMB: 64})
		d := gfstest.Open(t, path)
		if err := populate.Fill(d, 500, 1700000000); err != nil {
			t.Fatal(err)
		}
		before, err := census.Take(d)
		if err != nil {
			t.Fatal(err)
		}
		f, err := fs.Open(d)
		if err != nil {
			t.Fatal(err)
		}
		at := map[string]uint64{"master": f.Super.Master.Addr, "root": f.Super.Root.Addr,
			"rindex": sysfile(t, f, "rindex").Num.Addr}
		lost := []uint64{f.Geometry().SBBlock(), f.Geometry().SBBlock() + 1}
		for _, name := range strings.Fields(more) {
			lost = append(lost, at[name])
		}
		for _, a := range lost {
			edit(t, d, f, a, func(b []byte) { clear(b) })
		}
		if res, lines := check(t, d, true); res.Problems == 0 || res.Left != 0 {
			t.Fatalf("with %q: %+v\n%s", more, res, lines)
		}
		if res, lines := check(t, d, false); res.Problems != 0 {
			t.Fatalf("with %q, after the repair: %+v\n%s", more, res, lines)
		}
		gfstest.FsckClean(t, path)
		after, err := census.Take(d)
		if err != nil {
			t.Fatal(err)
		}
		for a, x := range before {
			if y := after[a]; y == nil || y.Sum != x.Sum || !strings.Contains(more, "root") && !slices.Equal(x.Names, y.Names) {
				t.Errorf("with %q: %q is now %+v", more, x.Names, y)
			}
		}
	}
}
