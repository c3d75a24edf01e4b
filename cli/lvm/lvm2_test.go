package lvm

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testlvm"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// peer runs both lvm2 and Blockhouse on the loop devices of one test. Neither sees any other
// device.
type peer struct {
	t       testing.TB
	dir     string
	devices []string
	files   map[string]string // backing file of each device
}

const diskSize = 64 << 20

// lvm2Conf is the lvm.conf for a host without device-mapper and udev.
const lvm2Conf = `devices {
	use_devicesfile=0 obtain_device_list_from_udev=0 external_device_info_source="none" hints="none"
	md_component_detection=0 multipath_component_detection=0
	filter=[%[1]s "r|.*|"]
}
activation { udev_sync=0 udev_rules=0 monitoring=0 }
global { use_aio=0 use_lvmpolld=0 locking_dir="%[2]s/lock" notify_dbus=0 event_activation=0 system_id_source="none" }
backup { backup=1 archive=1 backup_dir="%[2]s/backup" archive_dir="%[2]s/archive" }
`

func newPeer(t testing.TB, disks int) *peer {
	t.Helper()
	testproc.Need(t, "lvm", "pvck", "losetup")
	p := &peer{t: t, dir: t.TempDir(), files: map[string]string{}}
	for i := range disks {
		img := filepath.Join(p.dir, fmt.Sprintf("disk%d", i))
		if err := errors.Join(os.WriteFile(img, nil, 0o600), os.Truncate(img, diskSize)); err != nil {
			t.Fatal(err)
		}
		dev := testlvm.Loop(t, img)
		p.devices, p.files[dev] = append(p.devices, dev), img
	}
	slices.Sort(p.devices) // in report order: loop10 comes before loop9
	p.configure()
	return p
}

// configure writes an lvm.conf that allows the devices.
func (p *peer) configure() {
	p.t.Helper()
	var filter strings.Builder
	for _, d := range p.devices {
		fmt.Fprintf(&filter, "%q, ", "a|^"+d+"$|")
	}
	conf := fmt.Sprintf(lvm2Conf, filter.String(), p.dir)
	if err := os.WriteFile(filepath.Join(p.dir, "lvm.conf"), []byte(conf), 0o600); err != nil {
		p.t.Fatal(err)
	}
}

// theirs runs an lvm2 command.
func (p *peer) theirs(args ...string) (out, errs string, code int) {
	p.t.Helper()
	return p.lvm(append([]string{args[0], "--driverloaded", "n"}, args[1:]...)...)
}

// ours runs the same command with Blockhouse.
func (p *peer) ours(args ...string) (out, errs string, code int) {
	var stdout, stderr bytes.Buffer
	a := &App{In: strings.NewReader(""), Out: &stdout, Err: &stderr, Env: alone(p.dir, p.devices)}
	code = a.Run(p.t.Context(), args[0], args[1:])
	return stdout.String(), stderr.String(), code
}

// The output that scripts parse is identical to lvm2's, character for character.
func TestListingsAsLVM2(t *testing.T) {
	t.Parallel()
	p := newPeer(t, 4)
	for _, args := range [][]string{{"vgcreate", "vg0", p.devices[0], p.devices[1]}, {"pvcreate", p.devices[2]},
		{"lvcreate", "-an", "-Zn", "-Wn", "-L", "10m", "-n", "linear", "vg0"},
		{"lvcreate", "-an", "-Zn", "-Wn", "-l", "4", "-i", "2", "-I", "64k", "-n", "s", "--addtag", "b", "--addtag",
			"a", "vg0"}} {
		if out, errs, code := p.ours(args...); code != 0 {
			t.Fatalf("%q: exit %d: %s%s", args, code, out, errs)
		}
	}
	for _, line := range []string{
		"vgs", "pvs", "lvs", "lvs --segments", "pvs --segments", "vgs --noheadings -o vg_name",
		"lvs --separator : --noheadings -o lv_name,lv_size",
		"vgs --units b --nosuffix --noheadings -o vg_size,vg_free", "vgs --units s -o vg_size",
		"vgs --units 4m -o vg_size", "vgs --units G -o vg_size", "vgs --units H -o vg_size",
		"lvs -O -lv_size -o lv_name,lv_size", "lvs -S lv_size>12m -o lv_name", "lvs -S lv_tags=a -o lv_name",
		"lvs -S lv_name=~^l -o name", "lvs -S lv_tags={a,b}&&vg_name=vg0 -o lv_name",
		"lvs -S lv_tags=[a] -o lv_name", "lvs vg0/s -o+devices", "lvs -o lv_tags", "vgs --nameprefixes",
		"vgs --nameprefixes --unquoted --noheadings", "vgs --rows",
		"pvs -o+pv_used,lv_name", "vgs none", "lvs vg0/none", "pvs -o pv_name,pv_size --units k",
		"vgs -S vg_name=none", "lvs --reportformat json -S lv_name=none",
		"lvscan", "vgscan", "pvscan", "vgdisplay", "vgdisplay -s", "pvdisplay", "lvdisplay",
		"pvs -o+pv_used --nosuffix",
		"vgs -o+lv_name --reportformat json", "vgs -o+pv_name --reportformat json",
		"lvs -o+devices --reportformat json", "pvs -o+vg_free --reportformat json",
		"vgs -v", "lvs -v", "pvs -v", "pvs -o+seg_all", "pvs --segments -o all", "lvs --segments -o all",
		"lvs --noheadings vg0", "lvs --binary -o lv_all", "vgs --binary -o vg_all",
		"pvs --binary -o pv_all", "vgs --units 1m", "lvs -S lv_time>2020-01-01", "lvs -S lv_time<2020-01-01",
		"vgdisplay -c", "vgdisplay -C", "lvdisplay -c", "lvdisplay -C -o lv_name",
		"lvdisplay -m", "pvdisplay -c", "pvdisplay -s", "pvdisplay -m", "pvdisplay -C", "pvscan -s", "pvscan -n",
		"pvscan -e", "pvscan -u", "lvs vg0/s vg0/none",
		"vgs --nameprefixes --rows --noheadings", "vgs --nameprefixes --rows", "vgdisplay -v", "lvdisplay --units b",
		"vgdisplay --units s",
		"pvdisplay --units G", "lvdisplay -S lv_name=s", "lvs -o#pool_lv,origin,lv_size",
		"lvs --config report/compact_output=1",
		`lvs -o name,tags --config report/list_item_separator=";"`, "lvs -S lv_size>12.5M -o name",
		`lvs -o name,time --config report/time_format="%s"`,
		`lvs --config report/lvs_cols="name,size"report/lvs_sort="-size"`,
		"lvs -S segtype=striped", "lvs --configreport log -o name", "pvs -a", "lvs vg0/", `vgs --config log/prefix=""`,
		"fullreport", "fullreport vg0 --reportformat json", "fullreport --reportformat json --units b --nosuffix",
		"fullreport --reportformat json --configreport vg -o vg_name --configreport lv -o lv_name,lv_size -O -lv_size",
	} {
		args := strings.Fields(line)
		want, _, wantCode := p.theirs(args...)
		got, errs, code := p.ours(args...)
		want, got = active.ReplaceAllString(want, "$1$2$3??----"), active.ReplaceAllString(got, "$1$2$3??----")
		if got != want || code != wantCode {
			t.Errorf("%s: exit %d, lvm2 %d %s\n%s", line, code, wantCode, errs,
				differ(strings.ReplaceAll(got, " \n", "·\n"), strings.ReplaceAll(want, " \n", "·\n")))
		}
	}
}

// Scripts rely on the exit code to distinguish a usage error (3) from a failed command (5).
func TestExitCodesAsLVM2(t *testing.T) {
	t.Parallel()
	p := newPeer(t, 3)
	if out, errs, code := p.ours("vgcreate", "vg0", p.devices[0], p.devices[1]); code != 0 {
		t.Fatal(out, errs)
	}
	if out, errs, code := p.ours("lvcreate", "-an", "-l", "3", "-n", "a", "vg0"); code != 0 {
		t.Fatal(out, errs)
	}
	for line := range strings.Lines(refused) {
		args := strings.Fields(strings.ReplaceAll(strings.ReplaceAll(line, "MEMBER", p.devices[0]), "FREE",
			p.devices[2]))
		_, theirs, want := p.theirs(args...)
		_, errs, code := p.ours(args...)
		if code != want || want == 0 {
			t.Errorf("%s: exit %d, lvm2 %d\n%s%s", line, code, want, errs, theirs)
		}
	}
}

const refused = `vgcreate vg0 FREE
vgcreate vg9
vgcreate bad/name FREE
vgcreate vg9 MEMBER
vgcreate -s 3k vg9 FREE
vgextend none FREE
vgextend vg0 MEMBER
vgreduce vg0 MEMBER
vgreduce vg0 FREE
vgreduce vg0
vgremove none
vgremove vg0
vgrename none x
vgrename vg0 vg0
lvcreate -an -n a -l 1 vg0
lvcreate -an -n x vg0
lvcreate -an -n x -l 1 none
lvcreate -an -n x -l 1000 vg0
lvcreate -an -n x -l 0 vg0
lvcreate -an -n x -L 0 vg0
lvcreate -an -n x -l 1
lvcreate -an -n x -l 1x vg0
lvcreate -an -n pvmove0 -l 1 vg0
lvcreate -an -n a_rmeta_ -l 1 vg0
lvcreate -an -n x -l 4 -i 5 vg0
lvcreate -an -n x -l 4 -i 2 -I 3 vg0
lvcreate -an -n x -l 1 -L 1 vg0
lvcreate -an -n a/b/c -l 1 vg0
lvextend -l 2 vg0/a
lvextend -l 3 vg0/a
lvextend -l +0 vg0/a
lvextend -l +1000 vg0/a
lvextend vg0/a
lvextend -l +1 vg0
lvextend -l +1 vg0/none
lvextend -L -1m vg0/a
lvreduce -f -l 5 vg0/a
lvreduce -f -l 0 vg0/a
lvreduce -f -l -9 vg0/a
lvremove vg0/none
lvremove none
lvremove
lvrename vg0 none x
lvrename vg0/a vg1/x
lvrename vg0 a
lvrename vg0/a pvmove1
lvchange vg0/a
lvchange --addtag @ vg0/a
lvchange -p x vg0/a
lvchange -an none
vgchange vg0
vgchange --alloc x vg0
vgck none
vgcfgbackup none
vgcfgrestore none
pvcreate MEMBER
pvcreate /dev/none
pvcreate
pvremove MEMBER
pvresize /dev/none
pvresize
pvchange -xy /dev/none
pvchange MEMBER
pvchange -u /dev/none
pvchange --metadataignore x FREE
pvchange --metadataignore n MEMBER
pvchange --metadataignore n FREE
pvchange --addtag t --metadataignore y FREE
vgimportclone
vgimportclone /dev/none
vgimportclone FREE
vgimportclone MEMBER
vgexport none
vgimport vg0
vgs --units x
vgs --foo
vgs -o foo
vgs -S vg_name
vgs --reportformat xml
lvs none
lvs vg0/none
pvs /dev/none
lvdisplay none
vgdisplay none
pvdisplay /dev/none
lvscan x
pvscan x
vgscan x`

// Both programs change one group concurrently. They wait for each other's locks, so no volume is
// lost.
func TestTogetherWithLVM2(t *testing.T) {
	t.Parallel()
	p := newPeer(t, 2)
	if out, errs, code := p.ours("vgcreate", "vg0", p.devices[0], p.devices[1]); code != 0 {
		t.Fatal(out, errs)
	}
	var wg sync.WaitGroup
	for side, run := range map[string]func(...string) (string, string, int){"ours": p.ours, "lvm2": p.theirs} {
		for lane := range 2 {
			wg.Go(func() {
				for i := range 3 {
					name := fmt.Sprintf("%s%d%d", side, lane, i)
					if out, errs, code := run("lvcreate", "-an", "-Zn", "-Wn", "-l", "1", "-n", name,
						"vg0"); code != 0 {
						t.Errorf("%s: %s%s", name, out, errs)
					}
				}
			})
		}
	}
	wg.Wait()
	out, _, _ := p.theirs("lvs", "--noheadings", "-o", "lv_name")
	if n := len(strings.Fields(out)); n != 12 {
		t.Errorf("%d volumes of 12:\n%s", n, out)
	}
	p.agree("after all", "r", "vgs")
}
