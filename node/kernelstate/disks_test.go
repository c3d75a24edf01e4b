package kernelstate

import (
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// link creates symbolic links under root, like those in sysfs.
func link(t *testing.T, root string, links map[string]string) {
	t.Helper()
	for from, to := range links {
		from = filepath.Join(root, from)
		if err := os.MkdirAll(filepath.Dir(from), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink(filepath.Join(root, to), from); err != nil {
			t.Fatal(err)
		}
	}
}

// A target can revoke this node's access only to its own LUNs.
func TestUnderlyingDisks(t *testing.T) {
	t.Parallel()
	naa := scsi.NAA6([16]byte{1})
	page := scsi.DeviceID(scsi.DesignatorPortValue(1), scsi.DesignatorUUIDValue([16]byte{1}),
		scsi.DesignatorNAAValue(naa[:]))
	root := tree(t, map[string]string{
		"sys/devices/session1/sda/device/vendor": "BLKHOUSE\n", "sys/devices/session1/sda/device/vpd_pg83": string(page),
		"sys/devices/session1/sda/sda1/partition":                   "1\n",
		"sys/devices/session1/iscsi_session/session1/targetname":    "iqn.t\n",
		"sys/devices/session1/iscsi_session/session1/initiatorname": "iqn.i\n",
		// The scan of this path was interrupted.
		"sys/devices/session1/sde/device/vendor": "BLKHOUSE\n", "sys/devices/dm-3/dm/uuid": "mpath-3" + hex.EncodeToString(naa[:]) + "\n",
		// A hypervisor passes this LUN through.
		"sys/devices/sdd/device/vendor": "BLKHOUSE\n", "sys/devices/sdd/device/vpd_pg83": string(page),
		"sys/devices/sdb/device/vendor": "ATA     \n", "sys/devices/sdb/device/vpd_pg83": string(page),
		"sys/devices/sdb/sdb1/partition": "1\n",
		"sys/devices/sdc/device/vendor":  "BLKHOUSE\n",
		"sys/devices/vda/size":           "1",
		"sys/devices/loop0/size":         "1",
		"sys/devices/dm-0/size":          "1",
		"sys/devices/dm-1/size":          "1",
		"sys/devices/dm-2/slaves/":       "",
	})
	link(t, root, map[string]string{
		"sys/devices/sda":              "sys/devices/session1/sda",
		"sys/devices/dm-0/slaves/sda1": "sys/devices/sda/sda1", "sys/devices/dm-0/slaves/sda": "sys/devices/sda",
		"sys/devices/dm-1/slaves/dm-0": "sys/devices/dm-0", "sys/devices/dm-1/slaves/sdb": "sys/devices/sdb",
		"sys/devices/dm-3/slaves/sde": "sys/devices/session1/sde",
	})
	ours := Disks{LUNs: []string{hex.EncodeToString(naa[:])}}
	other, both := Disks{Others: true}, Disks{LUNs: ours.LUNs, Others: true}
	for name, want := range map[string]Disks{"sda": ours, "sda/sda1": ours, "dm-0": ours, "sdb": other, "sdb/sdb1": other,
		"sdc": other, "sdd": both, "vda": other, "loop0": other, "dm-1": both, "dm-2": other, "dm-3": ours} {
		number := "8:" + strings.ReplaceAll(name, "/", "")
		link(t, root, map[string]string{"sys/dev/block/" + number: "sys/devices/" + name})
		if got, err := disksOf(root, number); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}

		at := filepath.Join(root, "sys/fs/gfs2/demo:fs")
		if err := errors.Join(os.MkdirAll(at, 0o755),
			os.WriteFile(filepath.Join(at, "id"), []byte(number+"\n"), 0o600)); err != nil {
			t.Fatal(err)
		}
		if got, err := mountedOn(root, "fs"); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("a filesystem on %s: %+v, %v", name, got, err)
		}
	}
	if got, err := mountedOn(root, "s"); err != nil || !reflect.DeepEqual(got, Disks{}) {
		t.Errorf("no filesystem: %+v, %v", got, err)
	}
	if _, err := disksOf(root, "9:9"); err == nil {
		t.Error("nothing is known of a device that is not there")
	}
	if got, err := DisksOf(filepath.Join(root, "sys/devices/vda/size")); err != nil || !reflect.DeepEqual(got, other) {
		t.Errorf("a file: %+v, %v", got, err)
	}
}

// An evicted node may still have active volumes of shared groups, even on foreign disks.
func TestActiveVolumesOfSharedGroups(t *testing.T) {
	t.Parallel()
	const id = "NJcRPF-PYTU-X81e-1ZUh-33gf-hfHV-4NITVB"
	in := "LVM-" + strings.ReplaceAll(id, "-", "") + strings.Repeat("v", 32)
	const vg0 = `[{"name":"vg0","uuid":"` + id + `"}]`
	for _, c := range []struct{ name, uuid, started, want string }{
		{"active", in, vg0, "logical volume vg0-data of shared volume group vg0 is active: run vgchange -an vg0"},
		{"of another group", "LVM-" + strings.Repeat("x", 64), vg0, ""},
		{"of a group that is not shared", in, `[]`, ""},
		{"of a group whose UUID nobody told", in, `[{"name":"vg0"}]`,
			"logical volume vg0-data of shared volume group vg0 is active: run vgchange -an vg0"},
		{"no LVM", "CRYPT-1", `[{"name":"vg0","uuid":"` + id + `"},{"name":"vg1"}]`, ""},
	} {
		root := tree(t, map[string]string{"sys/block/dm-0/dm/uuid": c.uuid + "\n",
			"sys/block/dm-0/dm/name": "vg0-data\n", GroupsFile: c.started})
		cfg := config.Config{RunDir: root, DataDir: root}
		p, err := proveGone(root, cfg, "b1", nil)
		if err != nil || strings.Join(p.Found, "\n") != c.want {
			t.Errorf("%s: %q, %v", c.name, p.Found, err)
		}
	}
	root := tree(t, map[string]string{GroupsFile: "{"})
	if _, err := proveGone(root, config.Config{RunDir: root, DataDir: root}, "b1", nil); err == nil {
		t.Error("clean, and nobody knows which groups are shared")
	}
}

// A command that modifies a shared group writes to its disks, and would keep writing concurrently
// with the next lock holder.
func TestRunningSharedGroupChangeIsNotClean(t *testing.T) {
	t.Parallel()
	const elsewhere = `global { locking_dir = "/var/lock/own" }`
	changeIsSeen(t, "", locks.DefaultDir)
	changeIsSeen(t, elsewhere, "/var/lock/own")
	changeIsSeen(t, elsewhere, locks.DefaultDir)
	changeIsSeen(t, "global {", locks.DefaultDir)
}

func changeIsSeen(t *testing.T, conf, dir string) {
	root := tree(t, map[string]string{GroupsFile: `[{"name":""},{"name":"vg0","uuid":"u"}]`, "etc/lvm/lvm.conf": conf})
	found := func() string {
		t.Helper()
		p, err := proveGone(root, config.Config{RunDir: root, DataDir: root}, "b1", nil)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Join(p.Found, "\n")
	}
	files := locks.Files{Dir: filepath.Join(root, dir)}
	for mode, busy := range map[locks.Mode]bool{locks.Shared: false, locks.Exclusive: true} {
		l, err := files.Lock(t.Context(), locks.Resource{Group: "vg0"}, mode)
		if err != nil {
			t.Fatal(err)
		}
		if got := found(); strings.Contains(got, "is changing shared volume group vg0") != busy || !busy && got != "" {
			t.Errorf("mode %v in %s, with %q: %q", mode, dir, conf, got)
		}
		if err := l.Unlock(0); err != nil {
			t.Fatal(err)
		}
	}
	global, err := files.Lock(t.Context(), locks.Resource{}, locks.Exclusive)
	if err != nil {
		t.Fatal(err)
	}
	if got := found(); !strings.Contains(got, "is changing the set of physical volumes") {
		t.Errorf("under the global lock: %q", got)
	}
	if err := global.Unlock(0); err != nil {
		t.Fatal(err)
	}
	if got := found(); got != "" {
		t.Errorf("after it: %q", got)
	}
}
