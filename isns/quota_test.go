package isns

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// put registers or replaces an entity with one portal and some nodes of about 500 bytes each.
func (w *world) put(from netip.Addr, id string, nodes int) wire.Status {
	attrs := []wire.Attr{wire.Str(wire.NodeName, "iqn.x:"+id), wire.Str(wire.EntityID, id), wire.Ask(wire.Delimiter),
		wire.Str(wire.EntityID, id), wire.Addr(wire.PortalIP, from), wire.Num(wire.PortalPort, uint32(len(id))),
		wire.Num(wire.SCNPort, 1)}
	for i := range nodes {
		attrs = append(attrs, wire.Str(wire.NodeName, fmt.Sprintf("iqn.x:%s.%d", id, i)),
			wire.Str(wire.NodeAlias, strings.Repeat("a", 250)))
	}
	var a *wire.Message
	a, w.db = w.db.Do(Call{Message: &wire.Message{Function: wire.DevAttrReg, Replace: true, Attrs: attrs}, From: from, Now: now})
	return a.Status
}

func (w *world) wantPut(from netip.Addr, id string, nodes int, want wire.Status) {
	w.Helper()
	before := w.db
	if got := w.put(from, id, nodes); got != want || want != wire.OK && w.db != before {
		w.Errorf("%s with %d nodes from %v: %v, want %v; changed: %v", id, nodes, from, got, want, w.db != before)
	}
}

func (w *world) addDomain(name string, want wire.Status) {
	w.Helper()
	w.do(hostA, "iqn.x:control", wire.DDReg, want, wire.Ask(wire.Delimiter), wire.Str(wire.DomainName, name),
		wire.Str(wire.MemberName, "iqn.x:"+strings.Repeat("m", 200)))
}

var testQuota = Quota{SourceEntities: 2, SourceBytes: 16 << 10, EntityBytes: 24 << 10, ReservedBytes: 2 << 10, DomainBytes: 500}

func TestQuota(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	w.db.Quota = testQuota
	v6 := netip.MustParseAddr
	w.wantPut(v6("2001:db8::1"), "a", 1, wire.OK)
	w.wantPut(v6("2001:db8::2"), "b", 1, wire.OK)
	w.wantPut(v6("2001:db8::3"), "c", 1, wire.Busy) // The /64 has two entities.
	w.wantPut(v6("2001:db8:0:1::3"), "c", 1, wire.OK)

	w.wantPut(hostA, "large", 40, wire.Busy) // The source has too many bytes.
	w.wantPut(hostA, "large", 25, wire.OK)
	w.wantPut(hostB, "second", 25, wire.Busy) // All sources together have too many.
	w.wantPut(hostB, "second", 5, wire.OK)

	w.addDomain("one", wire.OK)
	w.addDomain("two", wire.Busy)
	w.wantPut(hostB, "second", 6, wire.OK)
}

// Earlier releases had no quota, so one source may have filled the database.
func TestRecordsBeyondTheQuotaSurvive(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	for _, id := range []string{"a", "bb", "ccc"} {
		w.wantPut(hostA, id, 40, wire.OK)
	}
	w.db.Quota, w.db.Last.Index = testQuota, 1e6
	w.wantPut(hostA, "a", 40, wire.OK)
	w.do(hostA, "iqn.x:a", wire.SCNReg, wire.OK, wire.Str(wire.NodeName, "iqn.x:a.0"), wire.Ask(wire.Delimiter),
		wire.Num(wire.NodeSCNs, wire.ObjectAdded))
	w.wantPut(hostA, "a", 41, wire.Busy)
	w.wantPut(hostA, "dddd", 0, wire.Busy)
	w.wantPut(hostA, "a", 39, wire.OK)

	w.wantPut(hostB, "host", 1, wire.OK) // It fits into the reserve.
	w.wantPut(hostB, "host", 10, wire.Busy)
	w.addDomain("one", wire.OK)
	if n := len(w.db.Entities); n != 5 {
		t.Errorf("%d entities, want the server's own and 4 others", n)
	}
}

func TestSizeIsCloseToTheStoredSize(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	w.wantPut(hostA, "a", 200, wire.OK)
	e := w.db.Entities["a"]
	b, err := json.Marshal(e)
	if err != nil || e.size() < len(b) || e.size() > len(b)*5/4 {
		t.Errorf("estimated %d bytes for a record of %d: %v", e.size(), len(b), err)
	}
}
