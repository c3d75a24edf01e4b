package verbs

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/edit"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// The commands of clusteradm fs work without a daemon.
func TestFS(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	img, dirty := gfstest.Make(t, 64<<20, mkfs.Config{LockTable: "c:f"}), gfstest.Make(t, 64<<20, mkfs.Config{})
	soil(t, dirty)
	for _, c := range []struct {
		args      string
		code      int
		out, errs string
	}{
		{"dump IMG", 0, "  sb_locktable          c:f\n", ""},
		{"dump IMG root -o json", 0, `"no_addr": 2339`, ""},
		{"dump IMG size", 0, "Device size: 16384 blocks\n", ""},
		{"dump IMG journal0 -o yaml", 0, "kind: GFS2Dump", ""},
		{"dump IMG nosuch", 2, "", "no such view"},
		{"dump IMG /nosuch", 3, "", "no such entry"},
		{"dump /nonexistent/x", 3, "", "clusteradm: fs dump: /nonexistent/x: No such file or directory\n"},
		{"dump", 2, "", "missing DEVICE"},
		{"edit IMG root di_nlink=9 di_uid=0x10", 0, " di_uid: 0 -> 16\n", ""},
		{"edit IMG rg0 rg_flags=8 -o json", 0, `"checksum": true`, ""},
		{"edit IMG root di_nlink=x", 2, "", `"x" for di_nlink: must be a number of up to 32 bits`},
		{"edit IMG root nlink=1", 2, "", "no such field"},
		{"edit IMG root 9", 2, "", "must be FIELD=VALUE"},
		{"edit IMG root", 2, "", "missing FIELD=VALUE"},
		{"edit DIRTY root di_nlink=9", 9, "", "journal 0 is dirty"},
		{"edit DIRTY root di_nlink=9 --force", 0, "di_nlink: 2 -> 9", ""},
		{"savemeta IMG OUT --no-names", 0, "", ""},
		{"savemeta IMG OUT", 4, "", "file exists"},
		{"restoremeta OUT NEW", 0, "", ""},
		{"restoremeta OUT NEW", 9, "", "overwrite all data on NEW: confirmation is required"},
		{"restoremeta OUT NEW --yes -o json", 0, `"blocks": `, ""},
		{"restoremeta IMG NEW --yes", 1, "", "not a GFS2 metadata dump"},
		{"restoremeta /nonexistent/x NEW", 3, "", "no such file"},
		{"dump NEW root", 0, "  di_nlink              9", ""},
		// An edit can repair what an earlier edit broke.
		{"edit NEW sb sb_bsize=4095 mh_magic=0", 0, "sb_bsize: 4096 -> 4095", ""},
		{"dump NEW", 1, "  sb_bsize              4095", "no GFS2 magic number"},
		{"dump NEW root", 1, "", "no GFS2 magic number"},
		{"edit NEW sb sb_bsize=4096", 1, "", "not a gfs2 file system"},
		{"edit NEW root di_nlink=2 --force", 1, "", "edit sb first"},
		{"edit NEW sb mh_magic=0x1161970 --force", 0, "mh_magic: 0 -> 18225520", ""},
		{"edit NEW sb sb_bsize=4096 --force", 0, "sb_bsize: 4095 -> 4096", ""},
		{"dump NEW root", 0, "  di_nlink              9", ""},
	} {
		names := strings.NewReplacer("IMG", img, "DIRTY", dirty, "OUT", img+".meta", "NEW", img+".new")
		c.errs = names.Replace(c.errs)
		r := runWith(t.Context(), "/nonexistent", strings.NewReader(""), nil,
			append([]string{"fs"}, strings.Fields(names.Replace(c.args))...)...)
		if r.code != c.code || !strings.Contains(r.out, c.out) || !strings.Contains(r.err, c.errs) || r.code != 0 &&
			r.err == "" {
			t.Errorf("fs %s: %+v", c.args, r)
		}
		if strings.HasSuffix(c.args, "json") && !json.Valid([]byte(r.out)) {
			t.Errorf("fs %s: no JSON", c.args)
		}
	}
}

// soil makes the journal of a filesystem dirty by clearing the unmount flag in its newest header.
func soil(t *testing.T, img string) {
	t.Helper()
	d := gfstest.Open(t, img)
	f, err := fs.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	s, err := edit.Show(f, "journal0")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := edit.Change(d, f, s.Log[len(s.Log)-1].Block, []edit.Set{{Field: "lh_flags", Value: "2"}}); err != nil {
		t.Fatal(err)
	}
}
