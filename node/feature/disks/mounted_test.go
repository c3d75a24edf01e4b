package disks

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
)

func TestARunningNodeKeepsTheDiskOfItsSharedMount(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	g := l.attach(root, api.DiskAttach{Volume: "db", Shared: true})
	l.must(lockspace.Take{Incarnation: 1, Claim: lockspace.Claim{ID: "c", Node: "n1", Kind: lockspace.SharedMount,
		Device: "254:0", Table: "demo:db", Disk: lockspace.Disk{WWIDs: []string{"naa." + g.WWID[1:]}}}})
	l.refused(root, "db/n1", api.CodeRefused, api.ReasonAttached)
	l.must(lockspace.Release{Node: "n1", ID: "c"})
	l.detach(root, "db/n1")
}
