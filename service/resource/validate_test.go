package resource

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// of returns a resource with the given keys and values.
func of(kind, name string, params ...string) service.Resource {
	r := service.Resource{Type: kind, Name: name, Params: map[string]string{}}
	for i := 0; i < len(params); i += 2 {
		r.Params[params[i]] = params[i+1]
	}
	return r
}

// A configuration that only release 0.2.0 accepted still starts, but cannot be added.
func TestStricterRulesForNewServices(t *testing.T) {
	t.Parallel()
	var large []string
	for i := range 20 {
		large = append(large, fmt.Sprint("p", i), strings.Repeat("x", maxValue-10))
	}
	for want, s := range map[string]*service.Spec{
		"invalid address":   spec(of("ip", "a", "address", "192.0.2.50/abc")),
		"unknown parameter": spec(of("script", "a", "path", "/a", "timeout", "9")),
		"the same address":  spec(of("ip", "a", "address", "2001:db8::1"), of("ip", "b", "address", "2001:DB8:0::1/64")),
		"would hide /srv/log": spec(of("fs", "a", "volume", "a", "directory", "/srv/log"),
			of("fs", "b", "volume", "b", "directory", "/srv")),
		"needs double quotes": spec(of("fs", "a", "volume", "a", "directory", "/srv", "options", "context=u:r:t:s0:c1,c2")),
		"bytes in total":      spec(of("ocf:a:b", "a", large...)),
		"is longer than":      spec(of("ocf:a:b", "a", "x", strings.Repeat("x", maxValue))),
	} {
		if stored, added := Check(s), CheckNew(s); stored != nil || !strings.Contains(fmt.Sprint(added), want) {
			t.Errorf("%s: as a stored service: %v; as a new one: %v", want, stored, added)
		}
	}
}

func TestAddressesAndVolumesHaveOneOwner(t *testing.T) {
	t.Parallel()
	shared := of("volume", "v", "volume", "gfs", "shared", "true")
	first := spec(of("ip", "a", "address", "192.0.2.50/24"), of("fs", "fs", "volume", "db", "directory", "/srv"), shared)
	for _, c := range []struct {
		r       service.Resource
		refused bool
	}{
		{of("ocf:heartbeat:IPaddr2", "a", "ip", "192.0.2.50"), true},
		{of("volume", "v", "volume", "DB"), true},
		{of("volume", "v", "volume", "gfs"), true},
		{shared, false},
		{of("fs", "fs", "volume", "other", "directory", "/srv"), false},
	} {
		owners := Owners{Volume: strings.ToLower}
		if err := owners.Add(first); err != nil {
			t.Fatal(err)
		}
		if err := owners.Add(&service.Spec{Name: "second", Resources: []service.Resource{c.r}}); (err != nil) != c.refused {
			t.Errorf("%v: %v", c.r, err)
		}
	}
}

func TestParametersAreComparedWithTheMetadata(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	const script = `#!/bin/sh
echo '<?xml version="1.0" encoding="ISO-8859-1"?><!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd"><resource-agent><parameters>
<parameter name="state" required="1"><content type="string"/></parameter>
<parameter name="port" required="1"><content type="integer" default="80"/></parameter></parameters></resource-agent>'`
	if err := writeScript(agent{"test", "described"}.file(r.Machine), []byte(script)); err != nil {
		t.Fatal(err)
	}
	for want, params := range map[string][]string{
		"<nil>":                          {"state", "x", checkLevel, "10"},
		`has no parameter "staet"`:       {"staet", "x"},
		`requires the parameter "state"`: {"port", "81"},
	} {
		if err := r.CheckAgents(t.Context(),
			spec(of("ocf:test:described", "a", params...))); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v: %v", params, err)
		}
	}
}

func TestAProbeFindsWhatAlreadyRuns(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	s := spec(address(), one("ocf:test:good", "web"), of("script", "always", "path", "/bin/true"))
	if found := r.Running(t.Context(), s, nil); found != nil {
		t.Errorf("before the start: %v", found)
	}
	if f := r.Start(t.Context(), r, s); f != nil {
		t.Fatal(f.Text())
	}
	if found := r.Running(t.Context(), s, nil); !slices.Equal(found, []string{"ip:address", "ocf:test:good:web"}) {
		t.Errorf("after the start: %v", found)
	}
	if found := r.Running(t.Context(), s, []*service.Spec{s}); found != nil {
		t.Errorf("when the cluster has started it: %v", found)
	}
	if f := r.Taken(s, nil); f == nil || !strings.Contains(f.Why, "is already configured on this node") ||
		!r.card.has[netip.MustParseAddr("192.0.2.50")] {
		t.Errorf("an address that a stop could not remove is not refused: %+v", f)
	}
}

func TestMountsOfTwoServicesAreNotNested(t *testing.T) {
	t.Parallel()
	outer, inner := spec(of("fs", "fs", "volume", "a", "directory", "/srv")),
		spec(of("fs", "fs", "volume", "b", "directory", "/srv/db"))
	outer.Name = "outer"
	if CheckNesting(outer, inner) == nil || CheckNesting(inner, outer) == nil {
		t.Error("nested mounts are accepted")
	}
	inner.With = outer.Name
	if err := CheckNesting(outer, inner); err != nil {
		t.Errorf("with a constraint: %v", err)
	}
	if f := new(Machine).Taken(outer, []*service.Spec{inner}); f == nil || !strings.Contains(f.Why, "would hide /srv/db") {
		t.Errorf("the outer service starts after the inner one: %+v", f)
	}
}

// bouncing is a network whose interface is switched off during the first poll.
type bouncing struct {
	*card
	looks  int
	routed bool
}

func (*bouncing) Announce(netip.Addr) error { return nil }
func (b *bouncing) Route(netip.Addr) error  { b.routed = true; return nil }
func (b *bouncing) Carrier(netip.Addr) error {
	if b.looks++; b.looks == 1 {
		return floatingip.ErrNoNetwork
	}
	return nil
}

func TestACheckOutlastsAnInterfaceThatBounces(t *testing.T) {
	t.Parallel()
	m := &Machine{Addresses: &bouncing{card: &card{map[netip.Addr]bool{netip.MustParseAddr("192.0.2.50"): true}}}}
	r := address()
	r.Timeouts.Check = time.Minute
	if f := m.Monitor(t.Context(), nil, spec(r)); f != nil {
		t.Error(f.Text())
	}
	if !m.Addresses.(*bouncing).routed {
		t.Error("the route that went with the link is not restored")
	}
}

func TestAnAddressUsesTheInterfaceThatItNames(t *testing.T) {
	t.Parallel()
	s := spec(of("ip", "a", "address", "192.0.2.50/24", "interface", "missing0"))
	if err := CheckNew(s); err != nil || !NeedsEditFormat(s) {
		t.Errorf("CheckNew: %v; NeedsEditFormat: %v", err, NeedsEditFormat(s))
	}
	if f := Here().Start(t.Context(), nil, s); f == nil || !strings.Contains(f.Why, "missing0 is missing") {
		t.Errorf("start: %+v", f)
	}
}

func TestAnAgentValidatesItsParameters(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	const script = `#!/bin/sh
[ $1 = meta-data ] || { echo "ocf-exit-reason:no such port"; exit $OCF_RESKEY_exit; }
echo '<resource-agent><parameters><parameter name="exit"/></parameters>
<actions><action name="validate-all" timeout="5s"/></actions></resource-agent>'`
	if err := writeScript(agent{"test", "strict"}.file(r.Machine), []byte(script)); err != nil {
		t.Fatal(err)
	}
	exits := func(code string) service.Resource { return of("ocf:test:strict", "a", "exit", code) }
	follower := spec(exits("6"))
	follower.With = "other"
	for name, c := range map[string]struct {
		s       *service.Spec
		refused bool
	}{
		"valid":                 {spec(exits("0")), false},
		"invalid arguments":     {spec(exits("2")), true},
		"invalid configuration": {spec(exits("6")), true},
		"after an address":      {spec(address(), exits("6")), false},
		"a generic error":       {spec(exits("1")), false},
		"after a filesystem":    {spec(of("fs", "fs", "volume", "v", "directory", "/srv"), exits("6")), false},
		"after another service": {follower, false},
	} {
		if err := r.CheckAgents(t.Context(), c.s); (err != nil) != c.refused ||
			c.refused && !strings.Contains(err.Error(), "no such port") {
			t.Errorf("%s: %v", name, err)
		}
	}
}
