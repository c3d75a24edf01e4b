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

// A logical volume that has taken the name of a LUN's logical volume is not served until an
// operator confirms it.
func TestAnotherLogicalVolumeHasTheName(t *testing.T) {
	h, w := localGroup(t), testWorker(t)
	rec := record(theID, fsmstorage.Ready, 1<<20)
	rec.Store = "lvm:vg0/data"
	open := func() error {
		d, err := openStore(t.Context(), w, rec)
		if err != nil {
			return err
		}
		return d.Close()
	}
	swap := func() error {
		return h.Edit(t.Context(), "vg0", groups.What{}, func(c *groups.Change) error {
			a, b := c.LV("data"), c.LV("other")
			a.Name, b.Name = b.Name, a.Name
			return nil
		})
	}
	refused := func() {
		t.Helper()
		if err := open(); err == nil || !strings.HasSuffix(err.Error(), "rm "+w.files().lvPath(theID)) {
			t.Fatalf("another volume of that name: %v", err)
		}
	}

	if err := errors.Join(open(), swap()); err != nil {
		t.Fatal(err)
	}
	refused()
	if err := errors.Join(swap(), open(), swap()); err != nil {
		t.Fatalf("with its name back: %v", err)
	}
	refused()
	if err := errors.Join(os.Remove(w.files().lvPath(theID)), open(), swap()); err != nil {
		t.Fatalf("after the operator's word: %v", err)
	}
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
