package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// localGroup creates vg0 with the logical volumes data and other, on a file that the worker scans.
func localGroup(t *testing.T) *groups.Host {
	t.Helper()
	dir := t.TempDir()
	disk := filepath.Join(dir, "disk")
	conf := fmt.Sprintf("global { locking_dir = %q } backup { backup = 0 archive = 0 }", dir)
	t.Setenv("LVM_SYSTEM_DIR", dir)
	t.Setenv(groups.EnvDevices, disk)
	err := errors.Join(os.WriteFile(filepath.Join(dir, "lvm.conf"), []byte(conf), 0o600),
		os.WriteFile(disk, nil, 0o600), os.Truncate(disk, 8<<20))
	if err != nil {
		t.Fatal(err)
	}
	h, _, err := groups.FromEnv(os.Getenv).Host()
	if err != nil {
		t.Fatal(err)
	}
	id := func(n int) ondisk.ID { return ondisk.ID(fmt.Sprintf("%032d", n)) }
	err = errors.Join(
		h.Label(t.Context(), disk, groups.NewPV{ID: id(1), Areas: 1}, func(*disks.Disk) error { return nil }),
		h.Create(t.Context(), "vg0", id(2), 2048, []string{disk}, func(*meta.Group) error { return nil }),
		h.Edit(t.Context(), "vg0", groups.What{}, func(c *groups.Change) error {
			g, one := c.Group.Group, meta.Request{Extents: 1}
			return errors.Join(g.Create(&meta.LV{Name: "data", ID: id(3)}, one),
				g.Create(&meta.LV{Name: "other", ID: id(4)}, one))
		}))
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// A LUN follows its logical volume through a rename. If that logical volume is gone, another one that
// has taken its name is not served until an operator confirms it.
func TestAnotherLogicalVolumeHasTheName(t *testing.T) {
	h, w := localGroup(t), testWorker(t)
	rec := record(theID, fsmstorage.Ready, 1<<20)
	rec.Store = "lvm:vg0/data"
	id := func(n int) ondisk.ID { return ondisk.ID(fmt.Sprintf("%032d", n)) }
	serves := func(want ondisk.ID) {
		t.Helper()
		d, err := openStore(t.Context(), w, rec)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := lvOf(d).ID(), d.Close(); err != nil || got != want.String() {
			t.Fatalf("served %s instead of %s: %v", got, want, err)
		}
	}
	edit := func(change func(data, other *meta.LV)) {
		t.Helper()
		err := h.Edit(t.Context(), "vg0", groups.What{}, func(c *groups.Change) error {
			change(c.LV("data"), c.LV("other"))
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	refused := func() {
		t.Helper()
		_, err := openStore(t.Context(), w, rec)
		if err == nil || !strings.HasSuffix(err.Error(), "rm "+w.files().lvPath(theID)) {
			t.Fatalf("another volume of that name: %v", err)
		}
	}

	serves(id(3))
	edit(func(data, other *meta.LV) { data.Name, other.Name = other.Name, data.Name })
	serves(id(3))
	edit(func(_, other *meta.LV) { other.ID = id(5) })
	refused()
	edit(func(_, other *meta.LV) { other.ID = id(3) })
	serves(id(3))
	if err := os.Remove(w.files().lvPath(theID)); err != nil {
		t.Fatal(err)
	}
	serves(id(4))
	edit(func(data, _ *meta.LV) { data.ID = id(6) })
	refused()

	if err := w.stack().erase(theID); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(w.files().lvPath(theID)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("of a removed volume: %v", err)
	}
}

// A LUN whose logical volume UUID was never recorded is still served if the UUID cannot be written.
func TestALogicalVolumeThatCannotBeNoted(t *testing.T) {
	_, w := localGroup(t), testWorker(t)
	rec := record(theID, fsmstorage.Ready, 1<<20)
	rec.Store = "lvm:vg0/data"
	if err := os.Remove(w.cfg.VolumeDir()); err != nil { // simulates a full disk
		t.Fatal(err)
	}
	d, err := openStore(t.Context(), w, rec)
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
}
