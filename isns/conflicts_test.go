package isns

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

func TestOwnNamesAndPortalsHideEarlierRegistrations(t *testing.T) {
	t.Parallel()
	w := &world{t, New(Rules{Period: 600, Control: newDB().Control})}
	w.register(hostA, "iqn.x:friend", wire.TypeInitiator, wire.Num(wire.SCNPort, 1))
	w.do(hostA, "iqn.x:friend", wire.SCNReg, wire.OK, wire.Str(wire.NodeName, "iqn.x:friend"), wire.Ask(wire.Delimiter),
		wire.Num(wire.NodeSCNs, wire.ObjectUpdated))
	w.register(hostB, "iqn.x:one", wire.TypeTarget, wire.Str(wire.NodeName, "iqn.x:offline"),
		wire.Str(wire.NodeName, "iqn.x:legitimate"),
		wire.Addr(wire.PortalIP, netip.MustParseAddr("192.0.2.11")), wire.Num(wire.PortalPort, 3260))
	before := w.db
	w.db = own(w.db)
	w.db.Reserved = []string{"iqn.x:offline"}

	for _, asker := range []string{"iqn.x:friend", "iqn.x:control"} {
		for target, want := range map[string]string{"iqn.x:one": "192.0.2.10", "iqn.x:legitimate": "192.0.2.2"} {
			got := w.do(hostA, asker, wire.DevAttrQry, wire.OK, wire.Str(wire.NodeName, target), wire.Ask(wire.Delimiter),
				wire.Ask(wire.PortalIP))
			if len(got) != 1 || got[0].Addr().String() != want {
				t.Errorf("%s finds %s at %v, want %s", asker, target, got, want)
			}
		}
		w.do(hostA, asker, wire.DevAttrQry, wire.NoSuchEntry, wire.Str(wire.NodeName, "iqn.x:offline"), wire.Ask(wire.Delimiter))
	}
	if n := w.db.Notices(before, now); len(n) != 1 || !strings.Contains(fmt.Sprint(n[0].Message.Attrs), "iqn.x:one") {
		t.Errorf("notices: %v, want an update of iqn.x:one", n)
	}
	c := w.db.Conflicts()
	if len(c) != 1 || fmt.Sprint(c[0].Names, c[0].Portals) != "[iqn.x:one iqn.x:offline] [192.0.2.11:3260]" {
		t.Fatalf("conflicts: %+v", c)
	}

	ownPortal := []wire.Attr{wire.Addr(wire.PortalIP, c[0].Portals[0].Addr()), wire.Num(wire.PortalPort, 3260)}
	conflicting := [][]wire.Attr{{wire.Str(wire.NodeName, "iqn.x:one")}, {wire.Str(wire.NodeName, "iqn.x:offline")}, ownPortal}
	for _, key := range conflicting {
		attrs := append([]wire.Attr{wire.Ask(wire.Delimiter)}, key...)
		for range 20 { // The result must not depend on the order of a map.
			w.do(hostB, "iqn.x:one", wire.DevAttrReg, wire.InvalidRegistration, attrs...)
		}
		w.do(hostB, "iqn.x:one", wire.DevDereg, wire.OK, attrs...)
	}
	if c := w.db.Conflicts(); len(c) != 0 {
		t.Errorf("conflicts after the client withdrew them: %+v", c)
	}
}
