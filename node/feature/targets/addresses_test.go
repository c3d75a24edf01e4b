package targets

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	fsmpr "github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

func TestParseAddress(t *testing.T) {
	t.Parallel()
	for text, valid := range map[string]bool{
		"192.0.2.50/24": true, "192.0.2.50": true, "2001:DB8::50/64": true, "192.0.2.0/31": true,
		"": false, "vms": false, "192.0.2.50:3260": false, "192.0.2.50/33": false, "192.0.2.0/24": false,
		"192.0.2.255/24": false, "127.0.0.9/8": false, "0.0.0.0": false, "224.0.0.1": false, "fe80::1%eth0": false,
		"fe80::50": false,
	} {
		c, err := parseAddress("iqn", text)
		if (err == nil) != valid {
			t.Errorf("%q: %+v, %v", text, c, err)
		}
	}
}

func TestGroupConflict(t *testing.T) {
	t.Parallel()
	volume := func(name, pin string, nodes ...string) *storage.Volume {
		return &storage.Volume{Name: name, Stay: pin != "", Config: replica.Config{Primary: nodes[0], Preferred: pin, ISR: nodes}}
	}
	for _, c := range []struct {
		a, b *storage.Volume
		want string
	}{
		{volume("a", "n1", "n1", "n2"), volume("b", "", "n3", "n1"), ""},
		{volume("a", "", "n1", "n2"), volume("b", "", "n3"), "a is on n1,n2; b is on n3"},
		{volume("a", "n1", "n1", "n2"), volume("b", "n2", "n2", "n1"), "a stays on n1; b stays on n2"},
	} {
		s := &storage.State{Volumes: map[string]*storage.Volume{"a": c.a, "b": c.b}}
		got := groupConflict(s, &storage.Group{Volumes: []string{"a", "b"}}, []string{"n1", "n2", "n3"})
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestLoginDoesNotTakeAPortalFromOtherTargets(t *testing.T) {
	t.Parallel()
	const ip = "192.0.2.50"
	s := &storage.State{Volumes: map[string]*storage.Volume{}, Targets: map[string]*storage.Target{},
		Addresses: map[string]*storage.Address{ip: {Portal: true}}}
	for name, node := range map[string]string{"far": "n1", "near": "n2"} {
		s.Volumes[name] = &storage.Volume{Name: name, Config: replica.Config{UUID: name, Primary: node, ISR: []string{node}}}
		s.Targets[name] = &storage.Target{IQN: name, LUNs: map[int]*storage.LUN{1: {Volume: name}}}
	}
	holder := lease.Seen{Left: time.Second}
	holder.Reports.Add(ipc.AddressesFeature, ipc.AddressesReport{Unbound: map[string][]string{ip: {"far", "near"}}})
	leases := map[string]lease.Seen{"n2": holder}
	if got := sessionBindings(s, leases); len(got) != 2 || got[0].(storage.AddressBind).Target != "near" {
		t.Fatalf("got %v, want the target that works first", got)
	}
	s.Addresses[ip].Targets = []string{"near"}
	if got := sessionBindings(s, leases); len(got) > 0 {
		t.Errorf("got %v, although the targets have no node in common", got)
	}
}

func TestLostPortWarning(t *testing.T) {
	t.Parallel()
	at := func(ip string, port uint16) *storage.State {
		return &storage.State{Addresses: map[string]*storage.Address{ip: {Port: port, Targets: []string{"t"}}}}
	}
	before := at("192.0.2.50", 20002)
	same, other := lostPortWarning(before, at("192.0.2.51", 20002), "t"), lostPortWarning(before, at("192.0.2.51", 20001), "t")
	if same != "" || !strings.Contains(other, "192.0.2.50") {
		t.Errorf("the warnings are %q for the same port, and %q for another", same, other)
	}
}

func TestProbesOfSomeNodes(t *testing.T) {
	t.Parallel()
	warning, err := judgeProbes("192.0.2.50", map[string]addressProbe{"n1": {}, "n2": {Obstacle: "no network"}})
	if err != nil || !strings.Contains(warning, "n2: no network") {
		t.Errorf("warning %q, error %v", warning, err)
	}
}

func TestReplacedAddressKeepsItsRegistrations(t *testing.T) {
	t.Parallel()
	s := &storage.State{Targets: map[string]*storage.Target{"t": {LUNs: map[int]*storage.LUN{1: {Volume: "v"}}}},
		Addresses: map[string]*storage.Address{
			"own1":    {Port: 20001, Targets: []string{"t"}},
			"own2":    {Port: 20002, Targets: []string{"t"}},
			"shared":  {Port: 20003, Targets: []string{"t", "u"}},
			"portal":  {Port: 20004, Targets: []string{"t"}, Portal: true},
			"foreign": {Port: 20005, Targets: []string{"u"}}}}
	for _, c := range []struct {
		registeredAt, addresses string
		allPorts, refused       bool
		inherited               uint16 // by the first address
	}{
		{registeredAt: "own1", addresses: "new", inherited: 20001},
		{registeredAt: "own2", addresses: "new", inherited: 20002},
		{registeredAt: "own1", addresses: "foreign", refused: true},
		{registeredAt: "shared", addresses: "new", refused: true},
		{registeredAt: "portal", addresses: "new", refused: true},
		{registeredAt: "shared", addresses: "new", allPorts: true, inherited: 20001},
		{registeredAt: "shared", addresses: "new own1 own2 shared portal"},
		{registeredAt: "shared", addresses: "own1"},
	} {
		r := pr.Registration{AllPorts: c.allPorts}
		r.ID.Name, r.Port = "host", s.Addresses[c.registeredAt].Port
		reserved := &fsmpr.State{Volumes: map[string]*fsmpr.Volume{"v": {State: pr.State{Registrations: []pr.Registration{r}}}}}
		change := addressChange{iqn: "t"}
		for ip := range strings.FieldsSeq(c.addresses) {
			change.binds = append(change.binds, storage.AddressBind{Address: ip})
		}
		err := change.keepRegistrations(&status.View{Storage: s, Reserved: reserved})
		if (err != nil) != c.refused || change.binds[0].Port != c.inherited {
			t.Errorf("%+v: got port %d and the error %v", c, change.binds[0].Port, err)
		}
	}
}

func TestReplacedPortalKeepsTheRegistrationsAtNodePorts(t *testing.T) {
	t.Parallel()
	s := &storage.State{Targets: map[string]*storage.Target{"t": {LUNs: map[int]*storage.LUN{1: {Volume: "v"}}}},
		Addresses: map[string]*storage.Address{"old": {Port: 20001, Targets: []string{"t"}, Portal: true, NodePorts: []string{"t"}}}}
	for port, refused := range map[uint16]bool{2: true, 20002: false} {
		var r pr.Registration
		r.ID.Name, r.Port = "host", port
		reserved := &fsmpr.State{Volumes: map[string]*fsmpr.Volume{"v": {State: pr.State{Registrations: []pr.Registration{r}}}}}
		change := addressChange{iqn: "t", binds: []storage.AddressBind{{Address: "new"}}}
		if err := change.keepRegistrations(&status.View{Storage: s, Reserved: reserved}); (err != nil) != refused {
			t.Errorf("a registration at port %d: got the error %v", port, err)
		}
	}
}

func TestAnAddressInUseStays(t *testing.T) {
	t.Parallel()
	const used, idle, fresh = "192.0.2.50", "192.0.2.51", "192.0.2.52"
	view := &status.ReplicaInput{
		Storage: &storage.State{Addresses: map[string]*storage.Address{used: {Targets: []string{"t", "u"}}, idle: {Targets: []string{"t"}}}},
		Leases: map[string]lease.Seen{"n1": {Left: time.Second,
			Renewal: lease.Renewal{Sessions: []api.Session{{Target: "t", Initiator: "iqn.guest", Local: used + ":3260"}}}}}}
	for _, c := range []struct {
		target    string
		addresses []string
		refused   bool
	}{
		{"t", nil, true}, {"t", []string{fresh}, true}, {"t", []string{used}, false}, {"t", []string{used, fresh}, false}, {"u", nil, false},
	} {
		change := &addressChange{iqn: c.target}
		for _, ip := range c.addresses {
			change.binds = append(change.binds, storage.AddressBind{Address: ip})
		}
		if err := change.refuseStranding(view); c.refused != (err != nil) || err != nil && !strings.Contains(err.Error(), "iqn.guest") {
			t.Errorf("%+v: %v", c, err)
		}
	}

	view.Leases, view.Storage.Paths = nil, map[string]map[string]*storage.HostPaths{"t": {"iqn.guest": {From: "192.0.2.7"}}}
	change := &addressChange{iqn: "t", binds: []storage.AddressBind{{Address: fresh, Bits: 24}}}
	if err := change.refuseStranding(view); err == nil || !strings.Contains(api.AsError(err).Next, fresh+"/24") {
		t.Errorf("while no node has the address, its replacement returned %v", err)
	}
}
