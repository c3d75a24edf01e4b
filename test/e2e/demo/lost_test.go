package demo

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestLostNodeRejoins checks that a node that was evicted while it was down rejoins
// automatically. Its clusterd verifies that nothing of the previous incarnation remains on the
// machine.
func TestLostNodeRejoins(t *testing.T) {
	d := newDemo(t)
	d.must("up")
	lun := d.run("clusteradm", "--socket", d.dir+"/n1/run/clusterd.sock", "lun", "create", "alone", "--target",
		"iqn.2026-11.io.blockhouse:demo.disks", "--size", "8M", "--node", "n3")
	if lun.code != 0 {
		t.Fatal("no LUN with one replica")
	}
	d.must("kill", "n3") // n3 has the only replica, so no target can confirm its fence
	d.until("n3 lost", func(s api.Status) bool { return s.Quorum.Quorate && problem(s, api.ProblemNodeLost, "n3") != nil })
	d.must("up")
	d.until("three nodes online", func(s api.Status) bool { return online(s) == 3 && len(s.Fences) == 0 })
	d.down()
}
