package volumedir

import (
	"os"
	"path/filepath"
	"testing"
)

func TestLostItsDisk(t *testing.T) {
	t.Parallel()
	d := Dir{Path: t.TempDir(), DataDir: t.TempDir()}
	const root, system, disk = 1, 2, 3
	devices := map[string]uint64{"/": root, d.DataDir: system}
	d.deviceOf = func(path string) (uint64, error) { return devices[path], nil }
	for i, step := range []struct {
		device       uint64
		accept, lost bool
	}{
		{device: system}, {device: disk}, {device: system, lost: true}, {device: root, lost: true}, {device: disk},
		{device: system, accept: true}, {device: system},
	} {
		devices[d.Path] = step.device
		if step.accept {
			if err := os.WriteFile(filepath.Join(d.Path, acceptFile), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if err := d.Claim(); err != nil || d.LostItsDisk() != step.lost {
			t.Errorf("step %d: LostItsDisk is %v: %v", i, d.LostItsDisk(), err)
		}
	}
}
