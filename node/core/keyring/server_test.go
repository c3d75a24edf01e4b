package keyring

import (
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// TestConfirmedHosts checks that a node gets a server certificate only for its own hosts.
func TestConfirmedHosts(t *testing.T) {
	t.Parallel()
	record := func(name, api string, s members.Status) members.Record {
		return members.Record{Name: name, Status: s, Addresses: members.Addresses{API: api}}
	}
	list := []members.Record{
		record("n1", "192.0.2.1:7420", members.Member), record("n2", "192.0.2.2:7420", members.Fenced),
		record("w", "192.0.2.9:7420", members.Member), record("heir", "192.0.2.2:7420", members.Member),
		record("twin", "192.0.2.1:7430", members.Member), record("six", "[2001:db8::6]:7420", members.Member),
	}
	list[0].Addresses.Alt, list[2].Addresses.Alt = "198.51.100.1", "198.51.100.9"
	dns := map[string][]string{"w.example": {"192.0.2.9"}, "n1.example": {"192.0.2.1"}, "n2": {"192.0.2.9"}}
	for _, c := range []struct{ node, requested, want string }{
		{"w", "w 192.0.2.9 W.example", "192.0.2.9 w w.example"},
		{"w", "n1 n2 192.0.2.1 192.0.2.77 n1.example unknown.example *.example", ""},
		{"w", "198.51.100.1 198.51.100.9", "198.51.100.9"},
		{"heir", "192.0.2.2", "192.0.2.2"},
		{"twin", "twin 192.0.2.1 n1.example", "twin"},
		{"six", "2001:DB8:0::6", "2001:db8::6"},
	} {
		got := confirmedHosts(list, c.node, strings.Fields(c.requested), func(name string) []string { return dns[name] })
		if !slices.Equal(got, strings.Fields(c.want)) {
			t.Errorf("%s requests %q and gets %q, want %q", c.node, c.requested, got, c.want)
		}
	}
}
