package addrbook

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/node/core/identity"
)

// machine parses a list of INTERFACE=ADDRESS/BITS. The interface tmp has transient addresses.
func machine(text string) (out Locals) {
	for field := range strings.FieldsSeq("lo=127.0.0.1/8 eth0=fe80::1/64 " + text) {
		name, prefix, _ := strings.Cut(field, "=")
		out = append(out, Local{Prefix: netip.MustParsePrefix(prefix), Interface: name, Transient: name == "tmp"})
	}
	return out
}

func TestANodeStaysOnItsNetwork(t *testing.T) {
	t.Parallel()
	v4 := identity.Identity{Host: "10.0.0.1", Network: "10.0.0.0/24", Interface: "eth1"}
	v6 := identity.Identity{Host: "fd00::1", Network: "fd00::/64", Interface: "eth1"}
	released := identity.Identity{Host: "10.0.0.1"} // written before the network was recorded
	for _, c := range []struct {
		name           string
		id             identity.Identity
		alt, has, want string
		missing        bool
	}{
		{name: "the first time", has: "eth0=192.0.2.1/24 eth1=10.0.0.1/24", want: "192.0.2.1"},
		{name: "there never was a network", want: "127.0.0.1"},
		{name: "the first network appears", id: identity.Identity{Host: "127.0.0.1"}, has: "eth0=10.0.0.1/24", want: "10.0.0.1"},
		{name: "the interfaces are swapped", id: v4, has: "eth0=10.0.0.1/24 eth1=192.0.2.1/24", want: "10.0.0.1"},
		{name: "a bridge comes first", id: v4, has: "br0=172.17.0.1/16 eth1=10.0.0.9/24 eth1=10.0.0.1/24", want: "10.0.0.1"},
		{name: "the cable is out", id: v4, want: "10.0.0.1", missing: true},
		{name: "the address is late", id: v4, has: "eth0=192.0.2.1/24", want: "10.0.0.1", missing: true},
		{name: "late and swapped", id: v4, has: "eth1=192.0.2.1/24", want: "10.0.0.1", missing: true},
		{name: "late after an upgrade", id: released, has: "eth0=192.0.2.1/24", want: "10.0.0.1", missing: true},
		{name: "a larger subnet contains it", id: v4, has: "eth0=10.9.0.1/8", want: "10.0.0.1", missing: true},
		{name: "a floating address remains", id: v4, has: "eth1=10.0.0.50/32", want: "10.0.0.1", missing: true},
		{name: "a new lease", id: v4, has: "eth0=192.0.2.1/24 eth1=10.0.0.7/24", want: "10.0.0.7"},
		{name: "a new lease after an upgrade", id: released, has: "eth0=10.9.0.1/8 eth1=10.0.0.7/24", want: "10.0.0.7"},
		{name: "IPv6 is late", id: v6, has: "eth1=10.0.0.1/24 tmp=fd00::abc/64", want: "fd00::1", missing: true},
		{name: "a new IPv6 address", id: v6, has: "eth1=10.0.0.1/24 tmp=fd00::abc/64 eth1=fd00::7/64", want: "fd00::7"},

		// A machine with the second address is the member, unless its first address was replaced (SAFETY §3.23).
		{name: "the second address is listed first", alt: "10.0.2.1", has: "eth0=10.0.2.1/24 eth1=10.0.0.1/24", want: "10.0.0.1"},
		{name: "the first network is down", id: v4, alt: "10.0.2.1", has: "eth0=10.0.3.1/24 eth2=10.0.2.1/24 eth1=fd00::1/64 " +
			"eth1=10.1.0.1/32", want: "10.0.0.1"},
		{name: "a clone in the subnet", id: v4, alt: "10.0.2.1", has: "eth2=10.0.2.1/24 eth1=10.0.0.7/24", want: "10.0.0.7"},
		{name: "a clone in another subnet", id: v4, alt: "10.0.2.1", has: "eth2=10.0.2.1/24 eth1=10.1.0.1/24", want: "10.0.0.1",
			missing: true},
	} {
		if got, present := machine(c.has).Own(&c.id, c.alt); got != c.want || present == c.missing {
			t.Errorf("%s: address %s, present %v; want %s, %v", c.name, got, present, c.want, !c.missing)
		}
	}
}

func TestANewNodePrefersTheNetworkOfTheMembers(t *testing.T) {
	t.Parallel()
	has := machine("eth0=10.9.0.2/8 eth1=192.0.2.2/24 eth2=10.0.0.2/24 eth3=10.0.2.2/24 tmp=fd00::abc/64 eth2=fd00::2/64")
	for _, c := range []struct{ members, alt, want string }{
		{"10.0.0.1", "", "10.0.0.2"},
		{"192.0.2.9 10.0.0.1 10.0.0.3", "", "10.0.0.2"},
		{"fd00::1", "", "fd00::2"},
		{"10.0.2.1 10.0.0.1", "10.0.2.2", "10.0.0.2"},
		{"198.51.100.1 n1.example 127.0.0.2", "", ""},
	} {
		if got := has.Near(strings.Fields(c.members), c.alt); got != c.want {
			t.Errorf("members at %s: %q, want %q", c.members, got, c.want)
		}
	}
}

func TestTheNetworkIsRemembered(t *testing.T) {
	t.Parallel()
	has, err := ReadLocals()
	if err != nil {
		t.Fatal(err)
	}
	id := identity.Identity{Host: "127.0.0.1"}
	if !has.Learn(&id) || has.Learn(&id) || id.Interface != "lo" || id.Network != "127.0.0.0/8" {
		t.Errorf("the interface is %q, and the network %q", id.Interface, id.Network)
	}
	id.Host = "198.51.100.77"
	if has.Learn(&id) || id.Interface != "lo" {
		t.Errorf("while the address is missing, the interface is %q", id.Interface)
	}
}
