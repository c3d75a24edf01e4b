package storage

import (
	"maps"
	"net/netip"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// TestNamesOfConfigurations checks that the target is reconfigured if and only if the configuration
// has changed.
func TestNamesOfConfigurations(t *testing.T) {
	t.Parallel()
	disk := func() block.Device {
		d, err := mem.New(1<<20, 512)
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	dev := disk()
	accounts := map[string]string{"iqn.2026-11.example:a": "a"}
	made := func(change func(c *target.Config)) *target.Config {
		c := &target.Config{Cut: map[string]uint64{"iqn.2026-11.example:n2": 3},
			Optional: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:3260")},
			Targets: []target.Target{{IQN: "iqn.2026-11.example:t",
				ACL:  target.ACL{Names: []string{"iqn.2026-11.example:a"}, Accounts: maps.Clone(accounts)},
				Auth: target.Auth{Accounts: []target.Account{{Name: "a", Secret: target.Secret("one")}}},
				LUNs: []target.LUN{{Number: 1, Volume: "u", Device: dev}}}}}
		change(c)
		return c
	}

	var n configNames
	var last []*builtTarget
	of := func(c *target.Config) string {
		var now []*builtTarget
		for i, t := range c.Targets {
			x := &builtTarget{conf: t}
			n.number(x, append(last, nil, nil)[i])
			now = append(now, x)
		}
		last = now
		return n.of(c, now)
	}
	same := func(*target.Config) {}
	first := of(made(same))
	if again := of(made(same)); again != first {
		t.Errorf("the same has another name: %s, %s", first, again)
	}
	seen := map[string]bool{first: true}
	for what, change := range map[string]func(c *target.Config){
		"a secret":             func(c *target.Config) { c.Targets[0].Auth.Accounts[0].Secret = target.Secret("two") },
		"a device made anew":   func(c *target.Config) { c.Targets[0].LUNs[0].Device = disk() },
		"another epoch":        func(c *target.Config) { c.Cut["iqn.2026-11.example:n2"] = 4 },
		"another victim":       func(c *target.Config) { c.Cut = map[string]uint64{"iqn.2026-11.example:n3": 3} },
		"a portal":             func(c *target.Config) { c.Optional[0] = netip.MustParseAddrPort("192.0.2.2:3260") },
		"an account":           func(c *target.Config) { c.Targets[0].ACL.Accounts["iqn.2026-11.example:a"] = "b" },
		"a name in the list":   func(c *target.Config) { c.Targets[0].ACL.Names[0] = "iqn.2026-11.example:b" },
		"a target more":        func(c *target.Config) { c.Targets = append(c.Targets, target.Target{IQN: "x"}) },
		"no LUN":               func(c *target.Config) { c.Targets[0].LUNs = nil },
		"a reading host alone": func(c *target.Config) { c.Targets[0].LUNs[0].ReadOnly = true },
	} {
		name := of(made(change))
		if seen[name] {
			t.Errorf("%s is no change", what)
		}
		seen[name] = true
	}
}

// TestRenewalsThatChangeNothing checks that such renewals do not wake the loop, which scans every
// volume.
func TestRenewalsThatChangeNothing(t *testing.T) {
	t.Parallel()
	w, _ := newWorker(t)
	w.clock, w.kick = env.Real{}, make(chan struct{}, 1)
	w.gate = NewNodeGate(w.clock, time.Second)
	w.mu.want = &desired{inc: 1}
	woken := func() bool {
		select {
		case <-w.kick:
			return true
		default:
			return false
		}
	}
	renew := func() { w.OnLease(ipc.Lease{End: w.clock.Now().Add(time.Hour)}, true) }
	woken()

	if renew(); !woken() {
		t.Error("the gate opens and nobody looks")
	}
	for range 5 {
		if renew(); woken() {
			t.Fatal("a renewal makes the worker look at every volume")
		}
	}
	w.retry.Store(true)
	if renew(); !woken() {
		t.Error("something is to be mended, and nobody looks")
	}
	w.retry.Store(false)
	w.gate.Shut()
	if renew(); !woken() {
		t.Error("the gate opens again and nobody looks")
	}
}
