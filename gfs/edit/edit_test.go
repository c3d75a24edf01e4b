package edit

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

func open(t *testing.T, path string) (gfstest.File, *fs.FS) {
	t.Helper()
	d := gfstest.Open(t, path)
	f, err := fs.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	return d, f
}

// TestEveryField sets each field of each structure and reads it back. Nothing else in the block may
// change except checksums.
func TestEveryField(t *testing.T) {
	t.Parallel()
	d, f := open(t, gfstest.Load(t, gfstest.Clean4096))
	// Superblock, resource group, inode, leaf, log header, log descriptor, EA.
	for _, addr := range []uint64{16, 17, 4657, 7276, 0xe1, 0xe2, 0x20bc} {
		s, err := Show(f, fmt.Sprint(addr))
		if err != nil || len(s.Fields) < 4 {
			t.Fatalf("block %d: %+v %v", addr, s, err)
		}
		for _, x := range s.Fields {
			if x.Name == "mh_magic" || x.Name == "mh_type" || addr == 16 && !strings.HasPrefix(x.Name, "sb_lock") &&
				x.Name != "uuid" {
				continue // changing these would alter the kind of block
			}
			to, want := "0x7", any(uint64(7))
			switch x.Info.Kind {
			case ondisk.KindString:
				to, want = "a:b", "a:b"
			case ondisk.KindUUID:
				to = "1b4e28ba-2fa1-11d2-883f-b9a761bde3fb"
				want = to
			case ondisk.KindSigned:
				to, want = "-7", int64(-7)
			}
			before, err := f.Block(addr)
			if err != nil {
				t.Fatal(err)
			}
			before = append([]byte(nil), before...)
			ch, err := Change(d, f, addr, []Set{{x.Name, to}})
			if err != nil {
				t.Errorf("block %d %s: %v", addr, x.Name, err)
				continue
			}
			n := 0
			for _, c := range ch {
				if c.Field == x.Name && c.New == want && c.Old == x.Value {
					n++
				} else if !c.Checksum {
					t.Errorf("block %d %s: also changed %+v", addr, x.Name, c)
				}
			}
			if n != 1 {
				t.Errorf("block %d %s: %+v", addr, x.Name, ch)
			}
			after, err := f.Block(addr)
			if err != nil {
				t.Fatal(err)
			}
			if ondisk.TypeOf(after) == ondisk.TypeRG && x.Name != "rg_crc" && !ondisk.RgrpCRCOK(after) {
				t.Errorf("%s: wrong rg_crc", x.Name)
			}
			if ondisk.TypeOf(after) == ondisk.TypeLH && x.Name != "lh_hash" && x.Name != "lh_crc" &&
				x.Name != "lh_blkno" && !ondisk.LogHeaderOK(after, 0xc9) {
				t.Errorf("%s: wrong checksums of the log header", x.Name)
			}
			if _, err := d.WriteAt(before, int64(addr)<<12); err != nil {
				t.Fatal(err)
			}
			f.Drop()
		}
	}
}

// TestRefused checks that an invalid field, type or value prevents the whole change, including the
// valid fields in it.
func TestRefused(t *testing.T) {
	t.Parallel()
	d, f := open(t, gfstest.Make(t, 64<<20, mkfs.Config{}))
	for _, c := range []struct {
		block string
		set   Set
		err   error
	}{
		{"root", Set{"di_nosuch", "1"}, ErrField},
		{"root", Set{"di_nlink", "many"}, ErrValue},
		{"root", Set{"di_nlink", "0x100000000"}, ErrValue},
		{"root", Set{"di_nlink", "-1"}, ErrValue},
		{"root", Set{"di_height", "65536"}, ErrValue},
		{"sb", Set{"no_addr", "1"}, ErrField}, // ambiguous
		{"sb", Set{"uuid", "1"}, ErrValue},
		{"sb", Set{"sb_lockproto", strings.Repeat("x", 64)}, ErrValue},
		{"0", Set{"x", "1"}, ErrField},
	} {
		addr, err := Find(f, c.block)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Change(d, f, addr, []Set{{"mh_jid", "5"}, c.set}); !errors.Is(err, c.err) {
			t.Errorf("%s %+v: %v", c.block, c.set, err)
		}
		if s, err := Show(f, c.block); err != nil || s.Fields.Uint("mh_jid") != 0 {
			t.Errorf("%s %+v: changed all the same, %v", c.block, c.set, err)
		}
	}
	for _, v := range []string{"", "nosuch", "journal9", "rg99", "/nosuch", "-1", "99999999"} {
		if _, err := Show(f, v); err == nil {
			t.Errorf("view %q", v)
		}
	}
	// The content of system files can be edited by field name.
	addr, err := Find(f, "statfs")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Change(d, f, addr, []Set{{"sc_free", "7"}}); err != nil {
		t.Fatal(err)
	}
	if sc, err := f.Statfs(); err != nil || sc.Free != 7 {
		t.Error(sc, err)
	}
}

// TestJSON checks that fields are encoded as an object in on-disk order.
func TestJSON(t *testing.T) {
	t.Parallel()
	_, f := open(t, gfstest.Load(t, gfstest.Clean4096))
	for _, v := range []string{"sb", "size", "master", "root", "jindex", "journals", "journal0", "per_node", "inum",
		"statfs", "rindex", "rgs", "rg 1", "quota", "/big", "/f3145728", "0x20bc", "0x20b9"} {
		s, err := Show(f, v)
		if err != nil {
			t.Errorf("%s: %v", v, err)
		}
		b, err := json.Marshal(s)
		if err != nil || !json.Valid(b) {
			t.Errorf("%s: %v", v, err)
		}
		if v == "statfs" && !strings.Contains(string(b), `"records":[{"name":"statfs","index":0,"fields":{"sc_total":`) {
			t.Errorf("%s", b)
		}
		if v == "journals" && !strings.Contains(string(b), `"state":"clean"`) {
			t.Errorf("%s", b)
		}
	}
}
