package target

import (
	"fmt"
	"net/netip"
	"reflect"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// TestSameTarget checks that Apply detects a change in any field of a target, including fields
// added later, and that the server shares no memory with the caller's configuration.
func TestSameTarget(t *testing.T) {
	t.Parallel()
	full := func() *Target {
		c := manyTargets(t, 1)
		x := &c.Targets[0]
		x.ACL.Nets, x.ACL.Accounts = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}, map[string]string{"a": "b"}
		x.Auth.Accounts, x.Auth.Algorithms = []Account{{Name: "a", Secret: Secret("secret")}}, nil
		x.Want = DefaultWant()
		x.LUNs[0].Groups = []scsi.PortGroup{{Group: 1, Ports: []uint16{1}}}
		return x
	}
	dev := full().LUNs[0].Device

	was := full()
	if x := was.clone(); !x.same(was) || !was.same(x) {
		t.Error("a copy is another target")
	}
	changed := 0
	var change func(v reflect.Value, name string, now *Target)
	change = func(v reflect.Value, name string, now *Target) {
		differ := func(set func()) {
			old := reflect.New(v.Type()).Elem()
			old.Set(v)
			kept := now.clone()
			if set(); now.same(kept) || kept.same(now) {
				t.Errorf("%s makes no difference", name)
			}
			v.Set(old)
			changed++
		}
		switch v.Kind() {
		case reflect.Struct:
			if v.Type().PkgPath() == "net/netip" {
				differ(func() { v.SetZero() })
				return
			}
			for i := range v.NumField() {
				change(v.Field(i), name+"."+v.Type().Field(i).Name, now)
			}
		case reflect.Slice:
			if v.Len() > 0 {
				change(v.Index(0), name+"[0]", now)
			}
			differ(func() { v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem()))) })
		case reflect.Array:
			change(v.Index(0), name+"[0]", now)
		case reflect.Map:
			differ(func() { v.Set(reflect.MakeMap(v.Type())) })
		case reflect.Pointer:
			differ(func() { v.Set(reflect.New(v.Type().Elem())) })
		case reflect.String:
			differ(func() { v.SetString(v.String() + "x") })
		case reflect.Bool:
			differ(func() { v.SetBool(!v.Bool()) })
		case reflect.Interface:
			differ(func() {
				switch v.Interface().(type) {
				case Gate:
					v.SetZero()
				case nil:
					v.Set(reflect.ValueOf(NewLocal()))
				default:
					v.Set(reflect.ValueOf(dev))
				}
			})
		default:
			if v.CanInt() {
				differ(func() { v.SetInt(v.Int() + 1) })
			} else {
				differ(func() { v.SetUint(v.Uint() + 1) })
			}
		}
	}
	now := full()
	change(reflect.ValueOf(now).Elem(), "Target", now)
	if changed < 50 {
		t.Errorf("only %d fields were tried", changed)
	}
}

func manyTargets(t testing.TB, n int) (c Config) {
	t.Helper()
	at := []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}
	for i := range n {
		dev, err := mem.New(1<<20, 512)
		if err != nil {
			t.Fatal(err)
		}
		c.Targets = append(c.Targets, Target{IQN: fmt.Sprintf("iqn.2026-01.net.example:t%d", i), TPGT: 1, RelPort: 1, Portals: at,
			ACL: ACL{Names: []string{fmt.Sprintf("iqn.2026-01.net.host:%d", i)}},
			LUNs: []LUN{{Volume: fmt.Sprint("v", i), Generation: 1, Device: dev, Gate: Open{},
				Identity: Identity{Serial: fmt.Sprint(i)}}}})
	}
	return c
}

// TestApplyCostsWhatChanges checks that adding a target to a thousand costs little more than adding
// it to ten. It measures allocations, which do not depend on machine load.
func TestApplyCostsWhatChanges(t *testing.T) {
	allocates := func(beside int) float64 {
		s, err := New(Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		c := manyTargets(t, beside+1)
		less := c
		less.Targets = c.Targets[:beside]
		return testing.AllocsPerRun(10, func() {
			for _, x := range []Config{less, c} {
				if err := s.Apply(x); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
	few, many := allocates(10), allocates(1000)
	t.Logf("%.0f and %.0f allocations", few, many)
	if many > few+500 {
		t.Errorf("one more target takes %.0f allocations beside 1000, and %.0f beside 10", many, few)
	}
}
