package lab

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestDiscard checks that the space that a volume unmaps is freed on each kind of disk, according
// to the provisioning map of scsi_debug.
func TestDiscard(t *testing.T) {
	t.Parallel()
	l := New(t)
	l.Build("./test/lab/cmd/labunmap")
	g := l.Boot(Config{Name: "host1", Modules: []string{"sd_mod"}})[0]
	kinds := []struct {
		options string
		zeroes  bool // whether unmapped blocks are guaranteed to read as zeroes
	}{
		{"lbpu=1 lbprz=0", false},
		{"lbpws=1 lbprz=1", true},
		{"lbpws10=1 lbprz=1", true},
		{"lbpws=1 lbprz=0", false},
		{"lbpu=1 lbprz=1", false}, // uses UNMAP, and zeroes are written explicitly
	}
	if !testproc.Selected(t, testproc.Soak) {
		kinds = kinds[:2]
	}
	for _, x := range kinds {
		out := g.MustRun(`modprobe scsi_debug dev_size_mb=8 ` + x.options + `
until d=$(echo /sys/bus/pseudo/drivers/scsi_debug/adapter*/host*/target*/*/block/*) && [ -e "$d/device/scsi_disk" ] && [ "$(cat $d/size)" = 16384 ]; do sleep 0.2; done
d=/dev/${d##*/}
[ -e $d ] || mknod $d b $(tr : ' ' </sys/block/${d#/dev/}/dev)
labunmap $d /tmp/sums
echo "mapped: $(cat /sys/bus/pseudo/drivers/scsi_debug/map)."
until modprobe -r scsi_debug 2>/dev/null; do sleep 0.2; done`)
		if want := fmt.Sprintf("thin: true zeroes: %v read: 0\nmapped: .", x.zeroes); !strings.Contains(out, want) {
			t.Errorf("%s: want %q:\n%s", x.options, want, out)
		}
	}
}
