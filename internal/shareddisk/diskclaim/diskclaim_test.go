package diskclaim

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"testing"
)

func TestHolders(t *testing.T) {
	dir := t.TempDir()
	expect := func(want map[string]Entry[string]) {
		t.Helper()
		if got, err := List[string](dir); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("got %+v, %v, want %+v", got, err, want)
		}
	}
	expect(map[string]Entry[string]{})
	killed, err1 := Hold(dir)
	finished, err2 := Hold(dir)
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	what := "fsck"
	if err := killed.Begin(what); err != nil {
		t.Fatal(err)
	}
	expect(map[string]Entry[string]{killed.ID: {true, &what}, finished.ID: {Running: true}})
	if err := errors.Join(killed.Abandon(), finished.Close()); err != nil {
		t.Fatal(err)
	}
	expect(map[string]Entry[string]{killed.ID: {Begun: &what}})
}

func TestIdentify(t *testing.T) {
	root := t.TempDir()
	write := func(path, text string) {
		path = filepath.Join(root, "sys/devices", path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text+"\n"), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	link := func(path, device string) {
		path = filepath.Join(root, "sys", path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.Symlink(filepath.Join(root, "sys/devices", device), path)); err != nil {
			t.Fatal(err)
		}
	}
	mapped := func(name, uuid string, slaves ...string) {
		write(name+"/dm/uuid", uuid)
		for _, s := range slaves {
			link("devices/"+name+"/slaves/"+s, s)
		}
	}
	write("sda/device/wwid", "naa.60AA")
	write("sda/sda1/partition", "1")
	write("sdb/device/wwid", "naa.60bb")
	write("sdb/ro", "1")
	write("sdc/device/wwid", "t10.IET 00010001")
	mapped("map", "mpath-360aa", "sda")
	mapped("pathless", "mpath-360aa")
	mapped("kpartx", "part1-mpath-360aa", "map")
	mapped("lv", "LVM-x", "map", "sdb")
	mapped("mixed", "LVM-y", "map", "sdc")
	mapped("linear", "", "sda")
	write("loop0/loop/backing_file", "/var/copy.img")
	write("loop2/loop/backing_file", "/dev/sda")
	write("loop1/loop/backing_file", "/mnt/served/disk")
	write("../../proc/self/mountinfo", "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:50 / /mnt/served rw - fuse.blockhouse disk rw")
	aa := []string{"naa.60aa"}
	for name, want := range map[string]Device{
		"sda": {WWIDs: aa}, "map": {WWIDs: aa}, "pathless": {WWIDs: aa},
		"sda/sda1": {WWIDs: aa, Part: "/part1"}, "kpartx": {WWIDs: aa, Part: "/part1"},
		"sdb": {WWIDs: []string{"naa.60bb"}, ReadOnly: true},
		"lv":  {WWIDs: []string{"naa.60aa", "naa.60bb"}, Part: "/LVM-x"},
		"sdc": {}, "mixed": {}, "linear": {}, "loop0": {Image: true}, "loop1": {}, "loop2": {},
	} {
		want.Number = filepath.Base(name)
		link("dev/block/"+want.Number, name)
		if got := IdentifyNumber(root, want.Number); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}
