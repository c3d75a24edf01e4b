package fsck_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/mutate"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// place is the location of a structure on the disk.
type place struct {
	name   string // as in the table of differences
	addr   uint64
	off    int
	fields []ondisk.FieldInfo
}

// places returns one instance of each structure, including every form of dinode.
func places(t *testing.T, f *fs.FS) []place {
	t.Helper()
	var out []place
	meta := func(name string, typ ondisk.MetaType, addr uint64) {
		out = append(out, place{name, addr, 0, ondisk.Fields(typ)})
	}
	g := f.Geometry()
	meta("superblock", ondisk.TypeSB, g.SBBlock())
	rgs, err := f.RGs()
	if err != nil {
		t.Fatal(err)
	}
	for i := range rgs {
		meta("resource group", ondisk.TypeRG, rgs[i].Addr)
	}
	long := rgs[0]
	for _, r := range rgs {
		if r.Length > long.Length {
			long = r
		}
	}
	if long.Length > 1 {
		meta("bitmap", ondisk.TypeRB, long.Addr+1)
	}
	for _, p := range []string{"f100", "f1048576", "f3145728", "d1", "big", "longsym", "null", "f3000", ""} {
		var path []string
		if p != "" {
			path = []string{p}
		}
		meta("inode", ondisk.TypeDI, lookup(t, f, path...).Num.Addr)
	}
	for _, p := range []string{"jindex", "per_node", "inum", "statfs", "rindex", "quota", "jindex/journal1",
		"per_node/inum_range0", "per_node/statfs_change1", "per_node/quota_change0", ""} {
		var path []string
		if p != "" {
			path = strings.Split(p, "/")
		}
		meta("system inode", ondisk.TypeDI, sysfile(t, f, path...).Num.Addr)
	}
	bigdir := lookup(t, f, "big")
	leaf := firstLeaf(t, bigdir)
	meta("leaf", ondisk.TypeLF, leaf)
	out = append(out,
		place{"entry", leaf, ondisk.LeafSize, ondisk.DirentFields()},
		place{"entry", lookup(t, f, "d1").Num.Addr, ondisk.DinodeSize + 48, ondisk.DirentFields()},
		place{"rindex entry", sysfile(t, f, "rindex").Num.Addr, ondisk.DinodeSize + ondisk.RindexSize, ondisk.RindexFields()},
	)
	first := map[ondisk.MetaType]bool{}
	for _, p := range []string{"f3145728", "f3000", "f1", "big"} {
		ip := lookup(t, f, p)
		note := func(a uint64) error {
			b, err := f.Block(a)
			if typ := ondisk.TypeOf(b); err == nil && !first[typ] && typ != ondisk.TypeNone && typ != ondisk.TypeLF {
				first[typ] = true
				meta(map[ondisk.MetaType]string{ondisk.TypeIN: "indirect block", ondisk.TypeEA: "EA block",
					ondisk.TypeED: "EA data", ondisk.TypeJD: "hash table"}[typ], typ, a)
				if typ == ondisk.TypeEA {
					out = append(out, place{"attribute", a, ondisk.MetaHeaderSize, ondisk.EAFields()})
				}
			}
			return err
		}
		if err := errors.Join(ip.EachBlock(func(a uint64, _ int, _ bool) error { return note(a) }),
			ip.EABlocks(func(a uint64, _ ondisk.MetaType) error { return note(a) })); err != nil {
			t.Fatal(err)
		}
	}
	j, err := journal.Open(f, 0)
	if err != nil {
		t.Fatal(err)
	}
	h, err := j.Head()
	if err != nil {
		t.Fatal(err)
	}
	meta("log header", ondisk.TypeLH, j.Addr(h.Blkno))
	return out
}

const differences = "testdata/differences.md"

// known returns the structures and fields that are listed in the table of differences.
func known(t *testing.T) map[string]bool {
	t.Helper()
	b, err := os.ReadFile(differences)
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]bool{}
	for _, m := range regexp.MustCompile("(?m)^\\| ([a-zA-Z ]+) \\| `([a-z_0-9]+)` \\|").FindAllStringSubmatch(string(b), -1) {
		out[m[1]+" "+m[2]] = true
	}
	return out
}

// TestEveryField damages each field of each structure. The check must report everything that
// fsck.gfs2 reports and must not panic or hang, and both checkers must find the repaired filesystem
// clean. testdata/differences.md explains the intentional differences.
func TestEveryField(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2")
	base := gfstest.Load(t, gfstest.Clean4096)
	bf, err := fs.Open(gfstest.Open(t, base))
	if err != nil {
		t.Fatal(err)
	}
	var list []mutate.Mutation
	var keys []string
	for _, p := range places(t, bf) {
		b, err := bf.Block(p.addr)
		if err != nil {
			t.Fatal(err)
		}
		for i, fd := range p.fields {
			if fd.Size > 8 {
				continue // any name or UUID in the superblock is valid
			}
			old := fd.Uint(b[p.off:])
			top := uint64(1) << (8*fd.Size - 1)
			v := []uint64{old + 1, old ^ top, 0, ^uint64(0), old - 1}[(i+int(p.addr))%5]
			if fd.Size < 8 {
				v &= 1<<(8*fd.Size) - 1
			}
			if v == old {
				v ^= top
			}
			raw := make([]byte, fd.Size)
			for k := range raw {
				raw[k] = byte(v >> (8 * (fd.Size - 1 - k)))
			}
			list = append(list, mutate.Mutation{What: fmt.Sprintf("%s %d %s: %d to %d", p.name, p.addr, fd.Name, old,
				v), Addr: p.addr, Off: p.off + fd.Off, Value: raw})
			keys = append(keys, p.name+" "+fd.Name)
		}
	}
	step := 1
	if !testproc.Selected(t, testproc.Soak) {
		step = len(list) / 14
	} else if len(list) < 400 {
		t.Errorf("%d mutations only", len(list))
	}
	t.Logf("%d mutations, every %d. of them", len(list), step)
	diff := known(t)
	const lanes = 2
	for lane := range lanes {
		t.Run(fmt.Sprint(lane), func(t *testing.T) {
			t.Parallel()
			for i := lane * step; i < len(list); i += lanes * step {
				if i/lanes%50 == 0 {
					t.Logf("at %d of %d", i, len(list))
				}
				for _, s := range damage(t, base, list[i]) {
					if !diff[keys[i]] {
						t.Errorf("%s: %s", list[i].What, s)
					}
				}
			}
		})
	}
}

// damage applies m to a copy of base and returns the failed expectations.
func damage(t *testing.T, base string, m mutate.Mutation) (bad []string) {
	path := copyOf(t, base)
	defer os.Remove(path)
	d := gfstest.Open(t, path)
	if _, err := d.WriteAt(m.Value, int64(m.Addr)<<12+int64(m.Off)); err != nil {
		t.Fatal(err)
	}
	say := func(format string, a ...any) { bad = append(bad, fmt.Sprintf(format, a...)) }
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Minute)
	defer cancel()
	var lines []string
	res, err := fsck.Check(ctx, d, fsck.Config{Report: func(s string) { lines = append(lines, s) }})
	if errors.Is(err, ondisk.ErrNewFormat) {
		if fsckGFS2(t, m, path) == "" {
			say("%v, and fsck.gfs2 finds nothing", err)
		}
		return bad // both checkers leave it unchanged
	}
	if err != nil {
		say("%v", err)
		return bad
	}
	if res.Problems == 0 && res.Replayed == 0 {
		// Only in this case can fsck.gfs2 report a problem that Check missed.
		if out := fsckGFS2(t, m, path); out != "" {
			say("we find nothing, fsck.gfs2 says %s", out)
		}
		return bad
	}
	if _, err := fsck.Check(ctx, d, fsck.Config{Repair: true}); err != nil {
		say("repair: %v", err)
		return bad
	}
	if again, l := check(t, d, false); again.Problems != 0 {
		say("after repair %+v\n%s\nbefore: %q", again, l, lines)
	}
	if out := fsckGFS2(t, m, path); out != "" {
		say("after our repair fsck.gfs2 says %s\nwe said %q", out, lines)
	}
	return bad
}

// fsckGFS2 returns the report of fsck.gfs2 -n, or "" if it finds nothing. Some damage sends
// fsck.gfs2 into an infinite loop. The limit is on CPU time, so it does not depend on the system
// load. An intact image takes 0.05 s.
func fsckGFS2(t *testing.T, m mutate.Mutation, path string) string {
	out, err := exec.Command("prlimit", "--cpu=10", "fsck.gfs2", "-n", path).CombinedOutput()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.ProcessState.UserTime()+exit.ProcessState.SystemTime() > 9*time.Second {
		t.Logf("%s: fsck.gfs2 does not end", m.What)
		return "that it does not end"
	}
	if err != nil {
		return fmt.Sprintf("%v\n%s", err, out)
	}
	return ""
}
