package lvm

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// put writes bytes to a disk of the bench.
func (b *bench) put(disk int, off int64, data []byte) {
	b.t.Helper()
	f, err := os.OpenFile(b.files[disk], os.O_WRONLY, 0)
	if err != nil {
		b.t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(data, off); err != nil {
		b.t.Fatal(err)
	}
}

// unchangedBy expects that a command exits with code and writes nothing.
func (b *bench) unchangedBy(line string, code int, want string) {
	b.t.Helper()
	before := b.content()
	if b.refused(line, code, want); b.content() != before {
		b.t.Fatalf("%s has written to a disk", line)
	}
}

func (b *bench) shows(line, want string) {
	b.t.Helper()
	if got := strings.Join(strings.Fields(b.must(line+" --noheadings")), " "); got != want {
		b.t.Errorf("%s: got %q, want %q", line, got, want)
	}
}

// configure replaces lvmlocal.conf.
func (b *bench) configure(settings string) {
	b.t.Helper()
	if err := os.WriteFile(filepath.Join(b.dir, "lvmlocal.conf"), []byte(strings.ReplaceAll(settings, "DIR", b.dir)),
		0o600); err != nil {
		b.t.Fatal(err)
	}
}

func TestMalformedCommandsChangeNothing(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "lvcreate -l 1 -n one vg0", "lvcreate -l 1 -n one-real vg0")
	before := b.content()
	for _, line := range []string{"lvremove -f vg0/", "lvremove -f /dev/vg0/", "lvremove -f vg0/one/",
		"lvremove -f /vg0/one",
		"lvremove -f /dev/mapper/vg0-", "lvremove -f /dev/mapper/vg0-one-real", "lvremove -f vg0/one vg0/", "lvremove -f @",
		"lvremove -f --select=", "lvremove -f -S lv_name=", "lvremove -f -S data_percent<50",
		"lvremove -f -S lv_name=~'tmp|'",
		"lvremove -f -S lv_size>-1", "lvremove -f -S lv_size=nan", "lvremove -f -S lv_tags!={a,}",
		"lvremove -f -S lv_tags!={a,b||c}", "lvremove -f -S lv_tags!~a", "vgremove -f vg0/one", "vgremove -f vg0/",
		"vgrename vg0/one x", "vgexport vg0/one", "vgchange --addtag t vg0/one", "vgchange --addtag t",
		"vgreduce -a vg0/one",
		"vgcfgrestore -y vg0/one", "lvcreate -l 1 vg0/one", "lvcreate -l 1 -n vg1/x vg0", "lvcreate -l 1 --name= vg0",
		"lvcreate -l 1 -l 2 vg0",
		"lvcreate -l 1 -p x vg0", "lvcreate -l 1 -m 1 vg0", "lvcreate -l 1 --zero= vg0", "lvcreate -l 1 --readonly vg0",
		"vgck --updatemetadata --readonly vg0", "lvrename vg0 one vg1/x",
		"vgchange -an --addtag t vg0", "lvchange --addtag a,b vg0/one", "vgreduce --removemissing vg0 DIR/disk0"} {
		if _, errs, code := b.run(line); code == 0 || errs == "" {
			t.Errorf("%s: exit %d: %s", line, code, errs)
		}
	}
	b.must("lvremove --test -f vg0", "lvextend --test -l +1 vg0/one", "vgremove --test -f vg0",
		"pvremove --test -ff -y DIR/disk0", "lvcreate --config global/test=1 -l 1 vg0")
	if b.content() != before {
		t.Error("a disk was changed")
	}
}

func TestSelectionsAndTags(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "lvcreate -l 1 -n a --addtag old vg0", "lvcreate -l 2 -n b vg0",
		"lvcreate -l 3 -n c vg0", "lvchange --addtag big -S lv_size>1M&&lv_name!=a", "lvremove @old")
	b.shows("lvs -o name,tags", "b big c big")
	b.must("lvremove -S lv_tags!={'big'}", "lvremove -S lv_name!~{b|c}", "lvremove -S lv_name=~[bc]",
		`lvremove -S lv_tags="big#x"`, "lvremove -S lv_size>2m vg0")
	b.shows("lvs -o name", "b")
}

// The second metadata area follows the end of the device, and never enters a volume.
func TestResizePreservesExtents(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("pvcreate --pvmetadatacopies 2 --dataalignment 768k DIR/disk0", "vgcreate -s 256k vg0 DIR/disk0",
		"lvcreate -l 100%FREE -n data vg0")
	const start, end = 1536 << 10, 15 << 20
	data := bytes.Repeat([]byte("data"), (end-start)/4)
	b.put(0, start, data)
	b.unchangedBy("pvresize -y --setphysicalvolumesize 15.5m DIR/disk0", 5, "volume data uses extents beyond")
	for _, size := range []int64{16 << 20, 16<<20 + 512<<10, 20 << 20} {
		if err := os.Truncate(b.files[0], size); err != nil {
			t.Fatal(err)
		}
		b.must("pvresize DIR/disk0", "vgchange --addtag t"+fmt.Sprint(size)+" vg0", "vgck")
		b.shows("pvs -o pv_pe_count,pv_mda_count", fmt.Sprint((size-start-1<<20)/(256<<10), " 2"))
		if b.content()[start:end] != string(data) {
			t.Fatalf("the volume has changed on a device of %d bytes", size)
		}
	}
}

// A repair erases the foreign signature, and leaves those that are the data of a volume.
func TestRepairPreservesExtents(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "lvcreate -l 100%FREE -n data vg0", "vgcfgbackup -f DIR/saved vg0")
	id := strings.TrimSpace(b.must("pvs --noheadings -o uuid"))
	data := bytes.Repeat([]byte("data"), 15<<18)
	copy(data[len(data)-512:], "EFI PART")
	copy(data[len(data)-8192:], "\xfc\x4e\x2b\xa9")
	b.put(0, 1<<20, data)
	b.put(0, 0, append(make([]byte, 4086), "SWAPSPACE2"...))

	repair := "pvcreate -y --uuid " + id + " --restorefile DIR/saved DIR/disk0"
	b.unchangedBy(repair+" --pvmetadatacopies 2", 5, "too small")
	b.must(repair, "vgcfgrestore -f DIR/saved vg0")
	if now := b.content(); now[1<<20:] != string(data) || strings.Contains(now[:4096], "SWAP") {
		t.Error("the repair has changed the volume, or has left the signature")
	}
}

func TestArrayMembersAreLeftAlone(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, off := range []int64{17<<20 - 8192, 17<<20 - 65536} { // formats 1.0 and 0.90
		b := newBench(t, 2)
		b.must("vgcreate vg0 DIR/disk0")
		for disk := range 2 {
			b.put(disk, off, append([]byte("\xfc\x4e\x2b\xa9"), make([]byte, 17<<20-off-4)...))
		}
		b.unchangedBy("lvcreate -l 1 vg0", 5, "not found")
		b.unchangedBy("pvcreate -ff -y DIR/disk0", 5, "linux_raid_member")
		b.unchangedBy("vgcreate -y vg1 DIR/disk1", 5, "linux_raid_member")
	}

	b := newBench(t, 1) // the label of a striped array records more bytes than its first member has
	b.must("pvcreate DIR/disk0")
	if err := os.Truncate(b.files[0], 8<<20); err != nil {
		t.Fatal(err)
	}
	b.put(0, 8<<20-8192, []byte("\xfc\x4e\x2b\xa9"))
	b.unchangedBy("vgcreate -y vg0 DIR/disk0", 5, "linux_raid_member")
}

func TestReduceProtectsFilesystem(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "lvcreate -l 8 -n data vg0")
	b.put(0, 1<<20, []byte("XFSB\x00\x00\x10\x00\x00\x00\x00\x00\x00\x00\x06\x00")) // 1,536 blocks of 4 KiB
	b.unchangedBy("lvreduce -f -l 5 vg0/data", 5, "xfs filesystem on vg0/data has a size of 6.00 MiB")
	b.must("lvreduce -f -l 6 vg0/data", "lvreduce -f --fs ignore -l 5 vg0/data", "lvremove vg0/data",
		"lvcreate -an -l 8 -n again vg0")
	if !strings.HasPrefix(b.content()[1<<20:], "XFSB") {
		t.Error("lvcreate -an has wiped the extents")
	}
	b.must("lvremove vg0/again", "lvcreate -l 8 -n new vg0")
	if strings.HasPrefix(b.content()[1<<20:], "XFSB") {
		t.Error("lvcreate has left an old signature")
	}
}

func TestSettingsAreHonoredOrRefused(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	b := newBench(t, 2)
	for settings, want := range map[string]string{
		"global/metadata_read_only = 1":                                 "metadata_read_only",
		"global/system_id_source = dns":                                 "global/system_id_source",
		"global { system_id_source = file system_id_file = \"/none\" }": "no system ID",
		"metadata/vgmetadatacopies = 2":                                 "metadata/vgmetadatacopies",
		"global/test = maybe":                                           "global/test must be 0 or 1",
	} {
		b.configure(settings)
		b.unchangedBy("vgcreate vg0 DIR/disk0", 5, want)
	}
	if err := os.WriteFile(filepath.Join(b.dir, "id"), []byte("# comment\r\n alpha \r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	b.configure(`global { system_id_source = file system_id_file = "DIR/id" } allocation/physical_extent_size = 1024
		metadata { pvmetadatacopies = 2 } report { separator = ":" aligned = 0 vgs_cols = "systemid,vg_extent_size,mda_count" time_format = "%s" }`)
	b.must("vgcreate vg0 DIR/disk0", "lvcreate -l 1 -n a vg0")
	b.shows("vgs", "alpha:1.00m:2")
	if out := strings.TrimSpace(b.must("lvs --noheadings -o time")); out == "" || strings.Trim(out, "0123456789") != "" {
		t.Errorf("the time is %q", out)
	}

	b.configure(`global/system_id_source = lvmlocal local/system_id = beta`)
	b.unchangedBy("lvremove -f vg0", 5, "belongs to another host")
	b.must(`vgchange --config local/extra_system_ids=["alpha"] --systemid beta vg0`, "lvremove vg0/a")
}

func TestThinPoolNeedsForceAndImagesAreRefused(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "lvcreate -l 1 -n a vg0", "vgcfgbackup -f DIR/saved vg0")
	saved, err := os.ReadFile(filepath.Join(b.dir, "saved"))
	if err != nil {
		t.Fatal(err)
	}
	thin := strings.NewReplacer(`"striped"`, `"thin-pool"`, "\n", "\r").Replace(string(saved))
	if err := os.WriteFile(filepath.Join(b.dir, "saved"), []byte(thin), 0o600); err != nil {
		t.Fatal(err)
	}
	b.unchangedBy("vgcfgrestore -y -f DIR/saved vg0", 5, "--force")
	b.must("vgcfgrestore --force -f DIR/saved vg0")

	if err := os.Truncate(b.file("image"), 8<<30); err != nil {
		t.Fatal(err)
	}
	b.refused("vgcfgrestore -f DIR/image vg0", 5, "64 MiB")
	b.refused("vgcfgrestore --list -f DIR/image vg0", 5, "64 MiB")
}

// Both programs keep one devices file up to date, and neither uses a clone that the file does not
// list.
func TestDevicesFile(t *testing.T) {
	t.Parallel()
	p := newPeer(t, 3)
	file := filepath.Join(p.dir, "devices", "system.devices")
	if err := os.Mkdir(filepath.Dir(file), 0o700); err != nil {
		t.Fatal(err)
	}
	for path, content := range map[string]string{file: "",
		filepath.Join(p.dir, "lvmlocal.conf"): "devices/use_devicesfile = 1"} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	ours := func(args ...string) {
		t.Helper()
		if errs, code := p.blockhouse(args); code != 0 {
			t.Fatalf("%q: %s", args, errs)
		}
		out, errs, _ := p.theirs("pvs", "--noheadings", "-o", "pv_name,vg_name")
		if want := []string{p.devices[0], "vg0", p.devices[1], "vg0"}; !slices.Equal(strings.Fields(out), want) {
			t.Fatalf("after %q lvm2 lists %s%s", args, out, errs)
		}
	}
	ours("vgcreate", "vg0", p.devices[0], p.devices[1])
	ours("pvchange", "--uuid", p.devices[0])
	clone, err := os.ReadFile(p.files[p.devices[0]])
	if err == nil {
		err = os.WriteFile(p.devices[2], clone[:2<<20], 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	ours("lvcreate", "-l", "1", "vg0")
	if now, err := os.ReadFile(p.files[p.devices[2]]); err != nil || !bytes.Equal(now, clone) {
		t.Errorf("the clone was changed: %v", err)
	}
}

// Every setting at lvm2's default is accepted.
func TestDefaultsOfLVM2(t *testing.T) {
	t.Parallel()
	p := newPeer(t, 1)
	full, errs, code := p.lvm("lvmconfig", "--type", "full")
	if code != 0 {
		t.Fatal(errs)
	}
	if err := os.WriteFile(filepath.Join(p.dir, "lvm.conf"), []byte(full), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{"vgcreate vg0 " + p.devices[0], "lvcreate -l 1 vg0", "pvs", "vgs -v", "lvs -v",
		"lvs --segments", "pvs --segments -v", "fullreport", "lvdisplay"} {
		if errs, code := p.blockhouse(strings.Fields(line)); code != 0 || errs != "" {
			t.Errorf("%s: exit %d: %s", line, code, errs)
		}
	}
}

// GFS2 records its size in the rindex file, which may itself lie in the part that is cut off.
func TestReduceProtectsGFS2(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	b := newBench(t, 1)
	image, err := os.ReadFile(gfstest.Make(t, 48<<20, mkfs.Config{}))
	if err := errors.Join(err, os.Truncate(b.files[0], 64<<20)); err != nil {
		t.Fatal(err)
	}
	b.must("vgcreate -s 1m vg0 DIR/disk0", "lvcreate -l 56 -n data vg0")
	b.put(0, 1<<20, image)
	for _, extents := range []string{"47", "1"} {
		b.unchangedBy("lvreduce -f -l "+extents+" vg0/data", 5, "gfs2 filesystem on vg0/data has a size of")
	}
	b.must("lvreduce -f -l 48 vg0/data", "lvreduce -f --fs ignore -l 2 vg0/data")
	b.unchangedBy("lvreduce -f -l 1 vg0/data", 5, "add --fs ignore")
}
