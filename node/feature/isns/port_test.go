package isns

import (
	"slices"
	"testing"
)

func TestAddresses(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ portals, want []string }{
		{[]string{":3260"}, []string{":3205"}},
		{[]string{"192.0.2.1:3260", "192.0.2.1:3261", "192.0.2.9", "[2001:db8::1]:3260"},
			[]string{"192.0.2.1:3205", "192.0.2.9:3205", "[2001:db8::1]:3205"}},
		{[]string{"192.0.2.1:3260", ":3260"}, []string{":3205"}},
		{[]string{"[::]:3260", "192.0.2.1"}, []string{"[::]:3205"}},
		{[]string{"192.0.2.1", "0.0.0.0:3260", "[2001:db8::1]:3260"}, []string{"0.0.0.0:3205", "[2001:db8::1]:3205"}},
	} {
		if got := addresses(c.portals); !slices.Equal(got, c.want) {
			t.Errorf("%q: it answers at %q, want %q", c.portals, got, c.want)
		}
	}
}
