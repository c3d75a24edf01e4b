package raftlog

import (
	"fmt"
	"strings"
	"testing"
)

// zoneCases lists clusters in the form of voterInput, with the zone of each node, or "-" for none.
var zoneCases = []struct{ name, in, zones, want string }{
	{"a vote leaves a crowded zone", "n1 LVv\nn2 Vv\nn3 Vv\nn4 Nv", "a a b c", "add-voter n4, demote n2"},
	{"the leader keeps its vote", "n1 Vv\nn2 LVv\nn3 Vv\nn4 Nv", "a a b c", "add-voter n4, demote n1"},
	{"the next round completes the move", "n1 LVv\nn2 Vv\nn3 Vv\nn4 Vv", "a a b c", "demote n2"},
	{"a witness takes the vote", "n1 LVv\nn2 Vv\nn3 Vv\nn4 Nw", "a b b c", "add-voter n4, demote n3"},
	{"spread votes stay", "n1 LVv\nn2 Nv\nn3 Vv\nn4 Vv", "a a b c", ""},
	{"two zones cannot be improved", "n1 LVv\nn2 Vv\nn3 Vv\nn4 Nv", "a a b b", ""},
	{"not while a voter is down", "n1 LVv\nn2 Vv\nn3 Vvd\nn4 Nv", "a a b c", ""},
	{"not to an unstable node", "n1 LVv\nn2 Vv\nn3 Vv\nn4 Nvs", "a a b c", ""},
	{"the first voters are spread", "n1 LVv\nn2 Nv\nn3 Nv\nn4 Nv", "a a b c", "add-voter n3, add-voter n4"},
	{"not to a node without a zone", "n1 LVv\nn2 Vv\nn3 Vv\nn4 Nv", "a a a -", ""},
	{"not to a witness without a zone", "n1 LVv\nn2 Vv\nn3 Vv\nn4 Nw", "a a a -", ""},
	{"a missing zone is no advantage", "n1 LVv\nn2 Nv\nn3 Nv\nn4 Nv\nn5 Nvs", "a a a - -", "add-voter n2, add-voter n3"},
	{"a node without a zone is demoted first", "n1 LVv\nn2 Vv\nn3 Vv\nn4 Vv", "a - a a", "demote n2"},
	{"a witness without a zone keeps its vote", "n1 LVv\nn2 Vv\nn3 Vw\nn4 Nv", "a a - b", "add-voter n4, demote n2"},
	{"a node without a zone crowds no zone", "n1 LVv\nn2 Vv\nn3 Vv\nn4 Nv", "a b - c", ""},
}

// wrongZonePlans returns the cases for which PlanVoters returns another plan.
func wrongZonePlans() (wrong []string) {
	for _, c := range zoneCases {
		in := voterInput(c.in)
		in.Zones = map[string]string{}
		for i, zone := range strings.Fields(c.zones) {
			in.Zones[fmt.Sprint("n", i+1)] = strings.Trim(zone, "-")
		}
		if got := show(PlanVoters(in)); got != c.want {
			wrong = append(wrong, fmt.Sprintf("%s: got %q, want %q", c.name, got, c.want))
		}
	}
	return wrong
}

func TestVotesSpreadOverZones(t *testing.T) {
	t.Parallel()
	for _, w := range wrongZonePlans() {
		t.Error(w)
	}
}
