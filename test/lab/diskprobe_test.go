package lab

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestDiskAfterInterruptedProbe cuts the network while the kernel reads the properties of a new
// disk. The disk must still get its size, and flushes must reach it.
func TestDiskAfterInterruptedProbe(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Soak) // TestDiskAttach has this subject
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "blkid")
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	c := cluster.New(t, 1, cluster.Within(l.Net.Hub(), br.IP()), slow("10s")).Up()
	mustAdminister(t, c, "volume create db --size 64M")
	h := l.tokens(t, c, br, 1)[0]
	const (
		readCapacity16 = 0x9e
		modeSense6     = 0x1a
		flushes        = "cat /sys/block/{dm-,sd}*/queue/write_cache | xargs"
	)

	for opcode, effect := range map[byte]string{
		readCapacity16: "grep -qx 0 /sys/block/sd*/size",
		modeSense6:     "grep -qx 0 /sys/block/sd*/device/scsi_disk/*/FUA",
	} {
		cut := l.Net.DropFromCommand(h.Port(0), br.Hub(), opcode)
		attach := h.Start("clusteradm disk attach db")
		h.MustRun("until " + effect + " 2>/dev/null; do sleep 0.2; done")
		cut.Heal()
		if out, err := attach.Wait(3 * time.Minute); err != nil {
			t.Fatalf("attach after command %#x has failed: %v\n%s", opcode, err, out)
		} else if strings.Contains(out, "has sent no flushes") {
			t.Errorf("after command %#x has failed, the path was usable without flushes:\n%s", opcode, out)
		}
		h.prints("cat /sys/block/dm-*/size; "+flushes+"; clusteradm disk check", "131072", "write back write back", "db: ok")
		if opcode == modeSense6 {
			// An earlier release has no udev rule, and leaves the disk in this state.
			h.MustRun(`rm /etc/udev/rules.d/59-blockhouse-flush.rules; SYSTEMD_IGNORE_CHROOT=1 udevadm control --reload
echo "temporary write through" >$(echo /sys/class/scsi_disk/*/cache_type); multipathd reload maps || multipath -r`)
			if out, err := h.Run("clusteradm disk check"); err == nil || !strings.Contains(out, "sends no flushes") {
				t.Errorf("a path without flushes: %v\n%s", err, out)
			}
			h.prints("clusteradm disk attach db; "+flushes+"; clusteradm disk check", "write back write back", "db: ok")
		}
		h.MustRun("clusteradm disk detach db")
	}
}
