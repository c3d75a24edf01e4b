package lab

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/fence/reservation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestFenceByReservation lets two kernels share one of our disks. Debian's unmodified fence_scsi,
// run the way clusterd runs agents, fences one kernel from the other. The built-in agent scsi then
// operates on the same disk with the same keys.
func TestFenceByReservation(t *testing.T) {
	t.Parallel()
	begin := time.Now()
	step := func(what string) { t.Logf("%5.1f s  %s", time.Since(begin).Seconds(), what) }
	testproc.Need(t, "iscsid", "iscsiadm", "fence_scsi", "sg_persist", "sg_turs")
	l := New(t)
	l.Build("./test/lab/cmd/labfence")
	br := l.Bridge("10.99.0.1/24")
	s := serve(t, l, br)
	const iqn = "iqn.2026-11.lab.blockhouse:shared"
	s.adm("tgtadm --lld iscsi --op new --mode target --tid 1 -T "+iqn,
		"tgtadm --lld iscsi --op new --mode logicalunit --tid 1 --lun 1 -b "+s.file("shared", 16<<20),
		"tgtadm --lld iscsi --op bind --mode target --tid 1 -I ALL")
	// This stub replaces the corosync tool from which fence_scsi gets the cluster name.
	if err := os.WriteFile(filepath.Join(l.Share, "bin", "cmapctl"),
		[]byte("#!/bin/sh\necho 'totem.cluster_name (str) = lab'\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	step("cluster is up")
	gs := l.Boot(Config{Name: "n1", Timeout: 3 * time.Minute, Links: []Link{{br, "10.99.0.11/24"}}},
		Config{Name: "n2", Timeout: 3 * time.Minute, Links: []Link{{br, "10.99.0.12/24"}}})
	disk := map[*Guest]string{}
	for i, g := range gs {
		g.StartInitiator(fmt.Sprintf("iqn.2026-11.lab.blockhouse:n%d", i+1))
		g.Discover(br.IP())
		disk[g] = g.Login(iqn, br.IP(), 1)[0]
	}
	step("both have the disk")

	fence := func(g *Guest, agent, action, target string) string {
		line := fmt.Sprintf("labfence -node n%d %s %s %s devices=%s", 1+slices.Index(gs, g), agent, action, target, disk[g])
		if agent == "fence_scsi" {
			line += " key_value=hash corosync_cmap_path=/lab/bin/cmapctl"
		}
		return line
	}
	write := func(g *Guest, block int) string {
		return fmt.Sprintf("dd if=/dev/urandom of=%s bs=4096 seek=%d count=1 oflag=direct conv=notrunc status=none",
			disk[g], block)
	}
	may := func(g *Guest, want bool) {
		t.Helper()
		out, err := g.Run(write(g, 7))
		if (err == nil) != want || !want && !strings.Contains(out, "Invalid exchange") {
			t.Errorf("n%d writes: %v, want %v: %s", 1+slices.Index(gs, g), err == nil, want, out)
		}
	}
	n1, n2 := gs[0], gs[1]
	n1.MustRun(fence(n1, "fence_scsi", "on", "n1"))
	may(n2, false) // n2 cannot write before it is unfenced
	n2.MustRun(fence(n2, "fence_scsi", "on", "n2"))
	may(n1, true)
	may(n2, true)
	lines(t, n1, "sg_persist -i -k "+disk[n1], 0, fmt.Sprintf("%#x", reservation.Key("lab", "n1")),
		fmt.Sprintf("%#x", reservation.Key("lab", "n2")))
	step("fence_scsi has unfenced both")

	// n2 writes continuously, like a node that has not detected its eviction.
	busy := n2.Start("while " + write(n2, 8) + "; do :; done")
	n1.MustRun(fence(n1, "fence_scsi", "off", "n2"))
	if out, err := busy.Wait(30 * time.Second); err != nil || !strings.Contains(out, "Invalid exchange") {
		t.Errorf("n2 is fenced, and its writes: %v: %s", err, out)
	}
	may(n1, true)
	may(n2, false)
	if !strings.Contains(n2.Console(), "reservation conflict") {
		t.Errorf("n2's kernel saw no reservation conflict: %s", n2.Console())
	}
	step("fence_scsi has fenced n2")

	n2.MustRun(fence(n2, "scsi", "on", "n2"))
	may(n2, true)
	n2.MustRun(fence(n2, "scsi", "off", "n1"))
	may(n1, false)
	may(n2, true)
	n1.MustRun(fence(n1, "fence_scsi", "on", "n1"))
	may(n1, true)
	step("the built-in agent has let n2 in and fenced n1, fence_scsi has let n1 in")
	for _, g := range gs {
		g.Logout(iqn, br.IP())
		if err := g.Poweroff(); err != nil {
			t.Error(err)
		}
	}
}
