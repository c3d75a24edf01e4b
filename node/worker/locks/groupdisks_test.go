package locks

import (
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
)

// A listed device that is missing does not make a group count as seen.
func TestListedDeviceIsMissing(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("LVM_SYSTEM_DIR", dir)
	t.Setenv(groups.EnvDevices, filepath.Join(dir, "away"))
	if on, seen, _ := disksOf("vg0"); seen || !on.Others {
		t.Errorf("it is seen: %v, on %+v", seen, on)
	}
}
