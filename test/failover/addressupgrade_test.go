package failover

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// TestFloatingPortalThroughUpgrade checks a registration that a host has made with release 0.3.0, through a
// portal with the takeover mode serve. The cluster reaches this version through release 0.4.0, under load.
func TestFloatingPortalThroughUpgrade(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	r := newStoppedRig(t, 3, 3)
	old, step := release.Find(t, "0.3.0").Bin(t), release.Find(t, "0.4.0").Bin(t)
	for _, n := range r.Nodes {
		n.Programs = old
	}
	r.begin()
	r.takeover("n1", floatingIP, "serve")
	host, home := r.atAddress("host"), r.primary()
	register := func(when string, key, newKey uint64) {
		t.Helper()
		if status := host.prout(scsi.SARegister, 0, key, newKey); status != scsi.StatusGood {
			t.Fatalf("replace the key %x with %x %s: %s", key, newKey, when, status)
		}
	}
	moveTo := func(n *cluster.Node) {
		t.Helper()
		r.adm("status --check", "")
		if r.primary() != n {
			r.handover(n.Name)
		}
		r.Wait(n.Name+" has the address", time.Minute, func() (bool, string) { return r.holderOfAddress() == n, "" })
	}
	register("before the upgrade", 0, 0xa)
	r.led.Load(2, 1, 5*time.Millisecond)

	restartWith := func(programs string) {
		t.Helper()
		for _, n := range r.Nodes {
			n.Stop()
			n.Programs = programs
			n.Start()
			r.healthy(2 * time.Minute)
			r.awaitAllInSync(2 * time.Minute)
		}
	}
	restartWith(step)
	r.adm("upgrade run", "cluster format 4 is now active")
	restartWith("")
	r.Wait("the target is bound", time.Minute, func() (bool, string) {
		host.state() // keeps a session open
		target, err := api.Get[api.Target](t.Context(), r.Leader().API(), api.PathTargets+"/"+r.iqn)
		return err == nil && len(target.Addresses) > 0, fmt.Sprint(err, cluster.JSON(target))
	})
	moveTo(home)
	register("after the upgrade", 0xa, 0xb)

	register("at the old port", 0xb, 0)
	r.adm("target show disks", floatingIP+":3260,20001")
	r.Wait("the host's session ends with its port", time.Minute, func() (bool, string) { return host.s.Err() != nil, "" })
	register("at the new port", 0, 0xc)
	moveTo(r.otherThan(home))
	register("after a move", 0xc, 0)
	r.awaitSteadyIO(time.Minute)
	r.settle()
}
