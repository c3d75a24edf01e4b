package isns

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

const lioTarget = "iqn.x:lio"

// portalAttrs returns the portals first to first+n-1, each as an address with the given tag and a
// port.
func portalAttrs(ip wire.Tag, first, n int) (out []wire.Attr) {
	for i := first; i < first+n; i++ {
		out = append(out, wire.Addr(ip, netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})), wire.Num(ip+1, 3260))
	}
	return out
}

// lioRegistration returns the request of target-isns for a target with n portals.
func lioRegistration(n int, groups ...[]wire.Attr) Call {
	head := []wire.Attr{wire.Str(wire.NodeName, lioTarget), wire.Str(wire.EntityID, "lio"), wire.Ask(wire.Delimiter),
		wire.Str(wire.EntityID, "lio")}
	node := []wire.Attr{wire.Str(wire.NodeName, lioTarget), wire.Num(wire.NodeType, wire.TypeTarget)}
	attrs := slices.Concat(head, portalAttrs(wire.PortalIP, 0, n), node, slices.Concat(groups...))
	return Call{Message: &wire.Message{Function: wire.DevAttrReg, Attrs: attrs}, From: hostA, To: here, Now: now}
}

// lioGroup returns a portal group as target-isns sends it: the name, all portals, and the tag once.
func lioGroup(first, n int, tag uint32) []wire.Attr {
	return slices.Concat([]wire.Attr{wire.Str(wire.GroupNode, lioTarget)}, portalAttrs(wire.GroupIP, first, n),
		[]wire.Attr{wire.Num(wire.GroupTag, tag)})
}

func TestPortalGroupWithSeveralPortals(t *testing.T) {
	t.Parallel()
	for _, sizes := range [][]int{{1}, {2}, {3}, {2, 0, 3}, {17, 1}, {maxPortals}} {
		var groups [][]wire.Attr
		var want []uint32
		for i, n := range sizes {
			groups = append(groups, lioGroup(len(want), n, uint32(5+i)))
			want = append(want, slices.Repeat([]uint32{uint32(5 + i)}, n)...)
		}
		response, db, cause := newDB().Explain(lioRegistration(len(want), groups...))
		if response.Status != wire.OK || cause != "" {
			t.Fatalf("groups of %v portals: %v, cause %q", sizes, response.Status, cause)
		}
		w := &world{t, db}
		var got []uint32
		for _, a := range w.do(hostA, lioTarget, wire.DevAttrQry, wire.OK, wire.Str(wire.NodeName, lioTarget),
			wire.Ask(wire.Delimiter), wire.Ask(wire.GroupTag)) {
			got = append(got, a.Num())
		}
		if !slices.Equal(got, want) {
			t.Errorf("groups of %v portals have the tags %v, want %v", sizes, got, want)
		}
	}
}

func TestRefusedRegistrationHasCause(t *testing.T) {
	t.Parallel()
	_, taken := newDB().Do(lioRegistration(1))
	other := lioRegistration(1)
	other.From = hostB
	for _, c := range []struct {
		db     *DB
		call   Call
		status wire.Status
		cause  string
	}{
		{newDB(), lioRegistration(2, slices.Delete(lioGroup(0, 2, 1), 2, 3)), wire.Malformed, "followed by one port"},
		{newDB(), lioRegistration(2, lioGroup(0, 2, 1)[1:]), wire.Malformed, "does not follow"},
		{newDB(), lioRegistration(maxPortals + 1), wire.Busy, fmt.Sprint(maxPortals+1, " portals")},
		{taken, other, wire.Unauthorized, `"lio" belongs to another client`},
	} {
		response, after, cause := c.db.Explain(c.call)
		if response.Status != c.status || after != c.db || !strings.Contains(cause, c.cause) {
			t.Errorf("status %v with cause %q, want %v with %q and no change", response.Status, cause, c.status, c.cause)
		}
	}
}
