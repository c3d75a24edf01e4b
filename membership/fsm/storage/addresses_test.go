package storage

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

const iqnA, iqnB, iqnC = "iqn.2026-01.org.x:a", "iqn.2026-01.org.x:b", "iqn.2026-01.org.x:c"

func newLabWithTargets(t *testing.T) *lab {
	l := newLab(t)
	for _, iqn := range []string{iqnA, iqnB, iqnC} {
		l.must(TargetCreate{Request: iqn, IQN: iqn})
	}
	l.must(LunCreate{Request: "lun", Target: iqnA, Number: 1, Volume: volID})
	return l
}

func TestGroupsMerge(t *testing.T) {
	t.Parallel()
	l := newLabWithTargets(t)
	l.must(AddressAdopt{Address: "192.0.2.9"})
	l.must(AddressBind{Target: iqnA, Address: "192.0.2.1", Bits: 24})
	l.must(AddressBind{Target: iqnB, Address: "192.0.2.2"})
	l.must(AddressBind{Target: iqnC, Address: "192.0.2.2"})
	want := []Group{{[]string{"192.0.2.1"}, []string{iqnA}, []string{volID}},
		{[]string{"192.0.2.2"}, []string{iqnB, iqnC}, nil}}
	if got := l.s.Groups(); !reflect.DeepEqual(got, want) {
		t.Fatalf("groups %v, want %v", got, want)
	}
	l.must(LunCreate{Request: "shared", Target: iqnC, Number: 1, Volume: volID})
	want = []Group{{[]string{"192.0.2.1", "192.0.2.2"}, []string{iqnA, iqnB, iqnC}, []string{volID}}}
	if got := l.s.Groups(); !reflect.DeepEqual(got, want) {
		t.Fatalf("groups with a shared volume %v, want %v", got, want)
	}
}

func TestAddressInheritsAFreePort(t *testing.T) {
	t.Parallel()
	l := newLabWithTargets(t)
	const inherited = fsm.FirstAddressPort + 5
	l.must(AddressBind{Target: iqnA, Address: "192.0.2.1", Port: inherited})
	l.must(AddressBind{Target: iqnB, Address: "192.0.2.2", Port: inherited})
	if first, second := l.s.Addresses["192.0.2.1"].Port, l.s.Addresses["192.0.2.2"].Port; first != inherited ||
		second != fsm.FirstAddressPort {
		t.Fatalf("the addresses have the ports %d and %d", first, second)
	}
}

func TestAddressGoesWithItsLastTarget(t *testing.T) {
	t.Parallel()
	l := newLabWithTargets(t)
	l.must(AddressBind{Target: iqnB, Address: "192.0.2.1"})
	l.must(AddressBind{Target: iqnC, Address: "192.0.2.1"})
	before := l.Shared()
	l.must(AddressUnbind{Target: iqnB, Address: "192.0.2.1"})
	l.must(TargetDelete{IQN: iqnC})
	if l.s.Addresses != nil || len(before.Addresses["192.0.2.1"].Targets) != 2 {
		t.Fatalf("addresses %v, and %v in an earlier view", l.s.Addresses, before.Addresses)
	}
	for _, c := range []fsm.Command{AddressBind{Target: iqnA, Address: "127.0.0.1"},
		AddressBind{Target: iqnA, Address: "192.0.2.1:3260"}, AddressBind{Target: iqnA, Address: "192.0.2.1", Bits: 33},
		AddressBind{Target: iqnC, Address: "192.0.2.1"}, AddressBind{Target: iqnA, Address: "192.0.2.1", IfPortal: true},
		AddressUnbind{Target: iqnA, Address: "192.0.2.1"}} {
		if l.do(c) == nil {
			t.Errorf("%+v was accepted", c)
		}
	}
}

// reservedVolumes is a Reservations in which every volume, or none, is reserved.
type reservedVolumes bool

func (reservedVolumes) VolumeGone(string)      {}
func (r reservedVolumes) Reserved(string) bool { return bool(r) }

func TestPortalKeepsOldPortWhileReserved(t *testing.T) {
	t.Parallel()
	const ip = "192.0.2.9"
	l := newLabWithTargets(t)
	for i, step := range []struct {
		reserved reservedVolumes
		port     uint16
	}{{true, 0}, {true, 0}, {false, fsm.FirstAddressPort}, {true, fsm.FirstAddressPort}} {
		l.Bind(step.reserved)
		l.must(AddressAdopt{Address: ip})
		a := l.s.Addresses[ip]
		if a.PortOf(iqnA) != step.port || slices.Contains(a.NodePorts, iqnB) {
			t.Fatalf("step %d: %+v, want port %d for the target with the volume", i, *a, step.port)
		}
	}
}

func TestOldPortRuleIsMissed(t *testing.T) {
	testproc.AllRulesOn(t)
	out, err := testproc.Mutated(t)(string(mutation.AddressKeepsOldPort), "^TestPortalKeepsOldPortWhileReserved$")
	if err == nil || !bytes.Contains(out, []byte("--- FAIL: ")) {
		t.Errorf("the rule is disabled, but its test does not fail: %v\n%s", err, out)
	}
}
