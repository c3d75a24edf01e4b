package plan

import (
	"net/netip"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestAServiceLeavesADeadLink(t *testing.T) {
	for ip, moves := range map[string]bool{"10.0.1.60/24": true, "10.0.2.60": false} {
		c := Cluster{Now: now,
			Nodes: []Node{{Name: "n1", Incarnation: 1, Member: true, Up: true, DeadNetwork: netip.MustParsePrefix("10.0.1.0/24")},
				{Name: "n2", Incarnation: 1, Member: true, Up: true}},
			Services: &service.State{Services: map[string]*service.Service{"web": one("web", on("n1"), address(ip))}}}
		if steps := Next(c).Steps; (len(steps) == 1) != moves {
			t.Errorf("with the address %s, the steps are %+v", ip, steps)
		}
	}
}
