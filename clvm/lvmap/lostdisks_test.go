package lvmap

import (
	"os"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

// A volume of a shared group is lost if any of its disks is unreadable, and recovers when the disk
// returns. Volumes of local groups are not checked, because no other host could serve them.
func TestLostDisks(t *testing.T) {
	t.Parallel()
	h := host(t)
	var open []*Device
	for name, how := range map[string]meta.Request{"v": striped(6, 3), "w": {Extents: 4}} {
		volume(t, h, name, how)
		d, err := Open(t.Context(), h, "vg0", name, 512)
		if err != nil {
			t.Fatal(err)
		}
		defer d.Close()
		open = append(open, d)
		if name == "v" {
			d.id = d.lv.String()
		}
	}
	for _, disk := range h.Search.Named {
		for _, size := range []int64{0, 4 << 20} {
			if err := os.Truncate(disk, size); err != nil {
				t.Fatal(err)
			}
			Reach(open)
			for _, d := range open {
				err := d.Lost()
				if lost := size == 0 && d.id != ""; lost != (err != nil) || lost && !strings.Contains(err.Error(), disk) {
					t.Errorf("%s of %d bytes: %s is lost: %v", disk, size, d.volume, err)
				}
			}
		}
	}
}
