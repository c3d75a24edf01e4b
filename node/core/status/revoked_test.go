package status

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestFencedNodeNamesTheRevokedInitiatorsOfItsGuests(t *testing.T) {
	t.Parallel()
	for _, released := range []bool{false, true} {
		p := viewWithVolumes(1)
		r := p.Members.Members["n1"]
		r.RevokedInitiators, r.InitiatorsReleased = []string{"iqn.2026-01.example:vm1"}, released
		x := fencedNodeProblems(&p, &api.Node{Name: "n1", State: api.NodeFenced})[0]
		if named := strings.Contains(x.Cause, "example:vm1") && strings.Contains(x.Action, "fence_manual n1"); named == released {
			t.Errorf("released: %v, and the problem is %+v", released, x)
		}
	}
}
