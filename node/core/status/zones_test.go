package status

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestZoneAdvice(t *testing.T) {
	t.Parallel()
	// The first three nodes vote, and "-" is a node without a zone.
	for zones, want := range map[string]bool{
		"a a b": true, "a a -": true, "a a a b": true, "a b c a": false, "a a a": false, "- - a": false,
	} {
		s := api.Status{Quorum: api.Quorum{Quorate: true, Voters: []string{"n0", "n1", "n2"}, Needed: 2}}
		for i, zone := range strings.Fields(zones) {
			s.Nodes = append(s.Nodes, api.Node{Name: fmt.Sprint("n", i), Labels: api.Labels{api.LabelZone: strings.Trim(zone, "-")}})
		}
		got := zoneAdvice(&s)
		if len(got) > 0 != want || want && !strings.Contains(got[0].What, "zone a") {
			t.Errorf("%s: got %+v", zones, got)
		}
	}
}
