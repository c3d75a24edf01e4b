package sharedlv

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// At boot, the first disk of a group is attached before the second. The second must not count as a foreign disk.
func TestDevicesOfAGroupWithAMissingDisk(t *testing.T) {
	dir := t.TempDir()
	first, second := filepath.Join(dir, "first"), filepath.Join(dir, "second")
	t.Setenv("LVM_SYSTEM_DIR", dir)
	t.Setenv(groups.EnvDevices, first+","+second)
	conf := fmt.Sprintf("global { locking_dir = %q } backup { backup = 0 archive = 0 }", dir)
	err := errors.Join(os.WriteFile(filepath.Join(dir, "lvm.conf"), []byte(conf), 0o600),
		os.WriteFile(first, make([]byte, 4<<20), 0o600), os.WriteFile(second, make([]byte, 4<<20), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	h, _, err := groups.FromEnv(os.Getenv).Host()
	if err != nil {
		t.Fatal(err)
	}
	id := func(n int) ondisk.ID { return ondisk.ID(fmt.Sprintf("%032d", n)) }
	accept := func(*disks.Disk) error { return nil }
	err = errors.Join(h.Label(t.Context(), first, groups.NewPV{ID: id(1), Areas: 1}, accept),
		h.Label(t.Context(), second, groups.NewPV{ID: id(2), Areas: 1}, accept),
		h.Create(t.Context(), "vg0", id(3), 2048, []string{first, second}, func(*meta.Group) error { return nil }))
	if err != nil {
		t.Fatal(err)
	}
	check := func(when string, wantComplete bool, want ...string) {
		t.Helper()
		if got, complete, err := Devices("vg0"); err != nil || complete != wantComplete || !slices.Equal(got, want) {
			t.Errorf("%s: got %v, complete: %v, and the error %v; want %v", when, got, complete, err, want)
		}
	}
	check("with both disks", true, first, second)

	got, complete, err := devices("vg0", (&disks.Search{Named: []string{first}}).Find, h.Search.Find)
	if err != nil || complete || !slices.Equal(got, []string{first, second}) {
		t.Errorf("with a filtered disk: got %v, complete: %v, and the error %v", got, complete, err)
	}

	guest := filepath.Join(dir, "guest")
	h.Search.Named = []string{guest}
	err = errors.Join(os.WriteFile(guest, make([]byte, 4<<20), 0o600), h.Label(t.Context(), guest, groups.NewPV{ID: id(4), Areas: 1}, accept),
		h.Create(t.Context(), "vg0", id(5), 2048, []string{guest}, func(*meta.Group) error { return nil }))
	if err != nil {
		t.Fatal(err)
	}
	both := (&disks.Search{Named: []string{first, second, guest}}).Find
	if got, complete, err := devices("vg0", both, both); err != nil || !complete || len(got) != 3 {
		t.Errorf("with a guest's group of the same name: got %v, complete: %v, and the error %v", got, complete, err)
	}

	// A disk whose label is damaged cannot be told from the missing one.
	data, err := os.ReadFile(second)
	if err != nil {
		t.Fatal(err)
	}
	data[512+64] ^= 1
	if err := os.WriteFile(second, data, 0o600); err != nil {
		t.Fatal(err)
	}
	check("with an unreadable disk", false, first, second)

	if err := os.Remove(second); err != nil {
		t.Fatal(err)
	}
	check("without the second disk", false, first)
}

func TestEmptyDriveIsNotUnreadable(t *testing.T) {
	t.Parallel()
	inv := &groups.Inventory{Warnings: []string{"/dev/sr0: open /dev/sr0: no medium found", "/dev/sdb: input/output error"}}
	if isUnreadable(inv, "/dev/sr0") || !isUnreadable(inv, "/dev/sdb") {
		t.Errorf("of %q, only /dev/sdb is unreadable", inv.Warnings)
	}
}
