package lvmap

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// A listed device that is missing prevents opening only the volumes that use it.
func TestListedDeviceIsMissing(t *testing.T) {
	h := host(t)
	for i, name := range []string{"here", "away"} { // on the first disk, and on the second
		volume(t, h, name, meta.Request{Extents: 2, On: []meta.Run{{Start: uint64(i), Extents: 2}}})
	}
	files := h.Search.Named
	dir := filepath.Dir(files[0])
	conf := `global { locking_dir = "` + filepath.Join(dir, "lock") + `" }`
	if err := os.WriteFile(filepath.Join(dir, "lvm.conf"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("LVM_SYSTEM_DIR", dir)
	t.Setenv(groups.EnvDevices, strings.Join(files, ","))
	if err := os.Remove(files[1]); err != nil {
		t.Fatal(err)
	}

	d, err := Here{}.OpenVolume(t.Context(), "vg0", "here", 512)
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := (Here{}).OpenVolume(t.Context(), "vg0", "away", 512); !errors.Is(err, groups.ErrMissing) {
		t.Errorf("a volume on the missing disk: %v", err)
	}
	if s, err := (Here{}).Look(t.Context(), "vg0", "away"); err != nil || !errors.Is(s.Lacks, groups.ErrMissing) {
		t.Errorf("a look at it: %+v, %v", s, err)
	}
	if _, err := h.Search.Find(); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("for a command: %v", err)
	}

	t.Setenv(groups.EnvDevices, files[1])
	_, err = Here{}.OpenVolume(t.Context(), "vg0", "here", 512)
	if !errors.Is(err, groups.ErrNotFound) || !strings.Contains(err.Error(), files[1]+" is missing") {
		t.Errorf("without metadata: %v", err)
	}
}
