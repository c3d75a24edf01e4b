package lvm

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/backup"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// foreign lists volumes of types that only lvm2 creates, each with its name, visibility and
// segment.
var foreign = []struct {
	name    string
	visible bool
	segment string
}{
	{"r", true,
		`type = "raid1" device_count = 2 region_size = 128 raids = ["r_rmeta_0", "r_rimage_0", "r_rmeta_1", "r_rimage_1"]`},
	{"r_rmeta_0", false, ""}, {"r_rimage_0", false, ""}, {"r_rmeta_1", false, ""}, {"r_rimage_1", false, ""},
	{"m", true, `type = "mirror" mirror_count = 2 region_size = 128 mirrors = ["m_mimage_0", 0, "m_mimage_1", 0]`},
	{"m_mimage_0", false, ""}, {"m_mimage_1", false, ""},
	{"tp", true,
		`type = "thin-pool" metadata = "tp_tmeta" pool = "tp_tdata" transaction_id = 1 chunk_size = 128 discards = "passdown" zero_new_blocks = 1`},
	{"tp_tmeta", false, ""}, {"tp_tdata", false, ""},
	{"t", true, `type = "thin" thin_pool = "tp" transaction_id = 0 device_id = 1`},
	{"k", true, `type = "cache" cache_pool = "k_cpool" origin = "k_corig"`}, {"k_corig", false, ""},
	{"k_cpool", false, `type = "cache-pool+METADATA_FORMAT" data = "k_cpool_cdata" metadata = "k_cpool_cmeta" chunk_size = 128 ` +
		`metadata_format = 2 cache_mode = "writethrough" policy = "smq"`},
	{"k_cpool_cdata", false, ""}, {"k_cpool_cmeta", false, ""},
	{"o", true, ""}, {"s", true, ""},
	{"snapshot0", false, `type = "snapshot" chunk_size = 8 origin = "o" cow_store = "s"`},
}

// addForeign adds the foreign volumes to an empty group. lvm2 cannot create them without
// device-mapper, so they are restored from a backup.
func (p *peer) addForeign(vg string) {
	file := filepath.Join(p.dir, "foreign")
	if _, errs, code := p.theirs("vgcfgbackup", "-f", file, vg); code != 0 {
		p.t.Fatal(errs)
	}
	g, err := backup.Read(file)
	if err != nil {
		p.t.Fatal(err)
	}
	var lvs strings.Builder
	free := map[string]uint64{}
	for i, v := range foreign {
		segment, status := v.segment, `"READ", "WRITE"`
		if segment == "" { // the second leg of a mirror is on the second disk
			m := g.PVs[0]
			if strings.HasSuffix(v.name, "_1") || strings.HasPrefix(v.name, "k") {
				m = g.PVs[1]
			}
			segment = fmt.Sprintf(`type = "striped" stripe_count = 1 stripes = [%q, %d]`, m.Key, free[m.Key])
			if free[m.Key]++; free[m.Key] > m.Extents {
				return
			}
		}
		if v.visible {
			status += `, "VISIBLE"`
		}
		if v.name == "r_rimage_1" {
			status += `, "WRITEMOSTLY"`
		}
		fmt.Fprintf(&lvs, "%s {\nid = \"%06d-aaaa-aaaa-aaaa-aaaa-aaaa-aaaaaa\"\nstatus = [%s]\nflags = []\n"+
			"segment_count = 1\n"+
			"segment1 {\nstart_extent = 0\nextent_count = 1\n%s\n}\n}\n", v.name, i, status, segment)
	}
	text := string(g.Backup(meta.Origin{Time: time.Unix(1, 0)}))
	end := strings.LastIndex(text, "}")
	if err := os.WriteFile(file, []byte(text[:end]+"logical_volumes {\n"+lvs.String()+"}\n"+text[end:]), 0o600); err != nil {
		p.t.Fatal(err)
	}
	if _, errs, code := p.theirs("vgcfgrestore", "--force", "-f", file, vg); code != 0 {
		p.t.Fatal(errs)
	}
}

// Volume types that only lvm2 creates are listed as lvm2 lists them, and are left unchanged.
func TestForeignTypesAsLVM2(t *testing.T) {
	t.Parallel()
	p := newPeer(t, 2)
	if out, errs, code := p.ours("vgcreate", "-s", "1m", "vg0", p.devices[0], p.devices[1]); code != 0 {
		t.Fatal(out, errs)
	}
	p.addForeign("vg0")
	for _, line := range []string{"lvs", "lvs -a", "vgs", "pvs", "lvs --segments", "lvs -a -o+devices",
		"lvs -a -o lv_name,lv_layout,lv_role,lv_parent",
		"lvs -a -o lv_name,pool_lv,origin,data_lv,metadata_lv,chunk_size,region_size,discards,zero,transaction_id,thin_id,thin_count,stripes"} {
		args := strings.Fields(line)
		want, _, _ := p.theirs(args...)
		got, errs, code := p.ours(args...)
		if got != want || code != 0 {
			t.Errorf("%s: exit %d %s\n%s", line, code, errs, differ(got, want))
		}
	}
}
