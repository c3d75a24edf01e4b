package isns

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	now   = time.Unix(1790000000, 0)
	hostA = netip.MustParseAddr("192.0.2.1")
	hostB = netip.MustParseAddr("192.0.2.2")
	here  = netip.MustParseAddr("192.0.2.10") // the server's address
)

// own adds the server's own entity with two targets. The initiator named "friend" may log in to the
// first. Each target is reachable through one of two portals.
func own(db *DB) *DB {
	e := &Entity{Object: Object{wire.Str(wire.EntityID, "isns:cluster"), wire.Num(wire.EntityIndex, 1<<30)}}
	for i, n := range []string{"iqn.x:one", "iqn.x:two"} {
		e.Nodes = append(e.Nodes,
			Part{Object: Object{wire.Str(wire.NodeName, n), wire.Num(wire.NodeType, wire.TypeTarget),
				wire.Num(wire.NodeIndex, 1<<30+uint32(i))}})
		e.Portals = append(e.Portals,
			Part{Object: Object{wire.Addr(wire.PortalIP, netip.MustParseAddr(fmt.Sprintf("192.0.2.%d", 10+i))),
				wire.Num(wire.PortalPort, 3260), wire.Num(wire.PortalIndex, 1<<30+uint32(i))}})
	}
	e.Reach = func(node, portal Object) (uint32, bool) {
		i := node.Get(wire.NodeIndex).Num()
		return i - 1<<30 + 1, i == portal.Get(wire.PortalIndex).Num()
	}
	db = db.clone()
	db.Entities["isns:cluster"] = e
	return db
}

func newDB() *DB {
	return own(New(Rules{Period: 600, MinESI: 5,
		Allows: func(target, initiator string, _ netip.Addr) bool {
			return initiator == "iqn.x:friend" && target == "iqn.x:one"
		},
		Control: func(name string, from netip.Addr) bool { return name == "iqn.x:control" && from == hostA }}))
}

// world is a server without connections.
type world struct {
	*testing.T
	db *DB
}

// do sends a request and checks the status of the response.
func (w *world) do(from netip.Addr, source string, f wire.Function, want wire.Status, attrs ...wire.Attr) []wire.Attr {
	w.Helper()
	m := &wire.Message{Function: f, Attrs: append([]wire.Attr{wire.Str(wire.NodeName, source)}, attrs...)}
	if f == wire.DevAttrReg && len(attrs) > 0 && attrs[0].Tag == wire.EntityID && len(attrs[0].Value) == 0 {
		m.Replace = true
	}
	var a *wire.Message
	a, w.db = w.db.Do(Call{Message: m, From: from, To: here, Now: now})
	if a.Status != want {
		w.Errorf("%v of %s at %v: %v, want %v", f, source, from, a.Status, want)
	}
	_, rest := a.Parts()
	return rest
}

// register registers a node with a portal.
func (w *world) register(from netip.Addr, node string, kind uint32, more ...wire.Attr) {
	w.Helper()
	w.do(from, node, wire.DevAttrReg, wire.OK, append([]wire.Attr{wire.Ask(wire.Delimiter), wire.Ask(wire.EntityID),
		wire.Str(wire.NodeName, node), wire.Num(wire.NodeType, kind),
		wire.Addr(wire.PortalIP, from), wire.Num(wire.PortalPort, 3260)}, more...)...)
}

// sees returns the names of the nodes of a type that a source can discover.
func (w *world) sees(from netip.Addr, source string, kind uint32) string {
	w.Helper()
	var out []string
	for _, a := range w.do(from, source, wire.DevAttrQry, wire.OK, wire.Num(wire.NodeType, kind),
		wire.Ask(wire.Delimiter), wire.Ask(wire.NodeName)) {
		out = append(out, strings.TrimPrefix(a.Str(), "iqn.x:"))
	}
	slices.Sort(out)
	return strings.Join(out, " ")
}

// An initiator discovers the targets that it may log in to, and their portals.
func TestOwnTargets(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	if a, b := w.sees(hostA, "iqn.x:friend", wire.TypeTarget),
		w.sees(hostA, "iqn.x:other", wire.TypeTarget); a != "one" || b != "" {
		t.Errorf("the friend sees %q, another %q", a, b)
	}
	if s := w.sees(hostA, "IQN.X:Friend", wire.TypeTarget); s != "one" {
		t.Errorf("in capitals it sees %q", s)
	}
	got := fmt.Sprint(w.do(hostA, "iqn.x:friend", wire.DevAttrQry, wire.OK, wire.Num(wire.NodeType, 1), wire.Ask(wire.Delimiter),
		wire.Ask(wire.NodeName), wire.Ask(wire.PortalIP), wire.Ask(wire.GroupNode), wire.Ask(wire.GroupIP),
		wire.Ask(wire.GroupPort), wire.Ask(wire.GroupTag)))
	if want := `[iSCSI name "iqn.x:one" portal address 192.0.2.10 portal group's node "iqn.x:one" portal group's address 192.0.2.10 ` +
		`portal group's port 3260 portal group tag 1]`; got != want {
		t.Errorf("%s\nwant %s", got, want)
	}
	// A client must not learn of targets that it may not use.
	w.do(hostA, "iqn.x:friend", wire.DevAttrQry, wire.NoSuchEntry, wire.Str(wire.NodeName, "iqn.x:two"), wire.Ask(wire.Delimiter))
	w.do(hostA, "iqn.x:friend", wire.DevAttrReg, wire.InvalidRegistration, wire.Ask(wire.Delimiter),
		wire.Str(wire.NodeName, "iqn.x:two"), wire.Num(wire.NodeType, 1))
	w.do(hostA, "iqn.x:one", wire.DevDereg, wire.Unauthorized, wire.Ask(wire.Delimiter), wire.Str(wire.NodeName, "iqn.x:one"))
	w.do(hostA, "iqn.x:control", wire.DevDereg, wire.Unauthorized, wire.Ask(wire.Delimiter),
		wire.Str(wire.EntityID, "isns:cluster"))
}

// Only the client that registered an entity can change it. Requests with another name or from
// another address are refused.
func TestOnlyTheOwnerChanges(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	w.register(hostA, "iqn.x:array", wire.TypeTarget)
	id := w.do(hostA, "iqn.x:array", wire.DevAttrQry, wire.OK, wire.Str(wire.NodeName, "iqn.x:array"),
		wire.Ask(wire.Delimiter), wire.Ask(wire.EntityID))[0]
	before := w.db
	for _, who := range []struct {
		from netip.Addr
		name string
	}{{hostB, "iqn.x:array"}, {hostA, "iqn.x:thief"}, {hostB, "iqn.x:control"}} {
		w.do(who.from, who.name, wire.DevDereg, wire.Unauthorized, wire.Ask(wire.Delimiter), id)
		w.do(who.from, who.name, wire.DevDereg, wire.Unauthorized, wire.Ask(wire.Delimiter),
			wire.Str(wire.NodeName, "iqn.x:array"))
		w.do(who.from, who.name, wire.DevAttrReg, wire.Unauthorized, id, wire.Ask(wire.Delimiter), id,
			wire.Str(wire.NodeName, "iqn.x:array"))
		w.do(who.from, who.name, wire.DevAttrReg, wire.InvalidRegistration, wire.Str(wire.EntityID, "mine"),
			wire.Ask(wire.Delimiter), wire.Str(wire.EntityID, "mine"), wire.Str(wire.NodeName, "iqn.x:array"))
		w.do(who.from, who.name, wire.DevAttrReg, wire.InvalidRegistration, wire.Str(wire.EntityID, "mine"),
			wire.Ask(wire.Delimiter), wire.Str(wire.EntityID, "mine"), wire.Addr(wire.PortalIP, hostA),
			wire.Num(wire.PortalPort, 3260))
		w.do(who.from, who.name, wire.SCNReg, wire.Unauthorized, wire.Str(wire.NodeName, "iqn.x:array"),
			wire.Ask(wire.Delimiter), wire.Num(wire.NodeSCNs, 0x1c))
		w.do(who.from, who.name, wire.DDReg, wire.Unauthorized, wire.Ask(wire.Delimiter),
			wire.Str(wire.MemberName, "iqn.x:array"))
		w.do(who.from, who.name, wire.DDSReg, wire.Unauthorized, wire.Ask(wire.Delimiter), wire.Str(wire.SetName, "all"))
	}
	w.do(hostA, "iqn.x:array", wire.DevAttrReg, wire.Unauthorized, wire.Ask(wire.Delimiter),
		wire.Str(wire.NodeName, "iqn.x:array"), wire.Num(wire.NodeType, wire.TypeControl))
	if w.db != before {
		t.Error("a refused request has changed something")
	}
	w.do(hostA, "iqn.x:control", wire.DDReg, wire.OK, wire.Ask(wire.Delimiter), wire.Str(wire.MemberName, "iqn.x:array"))
	w.do(hostA, "iqn.x:array", wire.DevDereg, wire.OK, wire.Ask(wire.Delimiter), id)
	w.do(hostA, "iqn.x:array", wire.DevDereg, wire.OK, wire.Ask(wire.Delimiter), id) // again
	w.do(hostA, "iqn.x:array", wire.DevAttrQry, wire.NoSuchEntry, id, wire.Ask(wire.Delimiter))
}

// Some clients do not place attributes where the standard specifies.
func TestClientQuirks(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	const a, b = "iqn.1991-05.com.microsoft:orange", "iqn.2000-05.com.wasabisystems:cyan"
	id := wire.Str(wire.EntityID, "orange.example.org")
	portal := []wire.Attr{{Tag: wire.PortalIP, Value: append(make([]byte, 12), 192, 0, 2, 1)}, wire.Num(wire.PortalPort, 3229)} // ::192.0.2.1
	// The identifier appears only in the attributes, and a tag without portal groups comes last.
	w.do(hostA, a, wire.DevAttrReg, wire.OK,
		append([]wire.Attr{wire.Ask(wire.Delimiter), id, wire.Str(wire.NodeName, a), wire.Num(wire.NodeType, 2)},
			append(portal, wire.Ask(wire.GroupTag))...)...)
	if got := fmt.Sprint(w.do(hostA, a, wire.DevAttrQry, wire.OK, wire.Str(wire.NodeName, a), wire.Ask(wire.Delimiter),
		wire.Ask(wire.EntityID), wire.Ask(wire.GroupIP), wire.Ask(wire.GroupTag))); got !=
		`[entity identifier "orange.example.org" portal group's address 192.0.2.1 portal group tag 1]` {
		t.Error(got)
	}
	// The deregistration includes extra attributes of the objects.
	w.do(hostA, a, wire.DevDereg, wire.OK, wire.Ask(wire.Delimiter), id, wire.Num(wire.EntityProtocol, 2), portal[0],
		portal[1], wire.Str(wire.NodeName, a))
	w.do(hostA, b, wire.DevAttrQry, wire.NoSuchEntry, id, wire.Ask(wire.Delimiter))
}

// These are the requests that tgtd sends at startup without waiting for responses. It listens on
// all its addresses, so it registers the server's address as its portal.
func TestTgtd(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	id := wire.Str(wire.EntityID, hostA.String())
	const iqn = "iqn.2013-05.com.magedu:tsan.disk1"
	w.do(hostA, iqn, wire.DevAttrReg, wire.OK, id, wire.Ask(wire.Delimiter), id, wire.Num(wire.EntityProtocol, 2),
		wire.Addr(wire.PortalIP, here), wire.Num(wire.PortalPort, 3260), wire.Num(wire.SCNPort, 54271),
		wire.Str(wire.NodeName, iqn), wire.Num(wire.NodeType, 1))
	w.do(hostA, iqn, wire.SCNReg, wire.OK, wire.Str(wire.NodeName, iqn), wire.Ask(wire.Delimiter), wire.Num(wire.NodeSCNs, 0x9c))
	if p := w.do(hostA, iqn, wire.DevAttrQry, wire.OK, id, wire.Ask(wire.Delimiter),
		wire.Ask(wire.Period)); len(p) != 1 || p[0].Num() != 600 {
		t.Errorf("its registration lasts %v", p)
	}
	w.register(hostB, "iqn.x:host", wire.TypeInitiator)
	if s := w.sees(hostA, iqn, wire.TypeInitiator); s != "host" {
		t.Errorf("it sees the initiators %q", s)
	}

	if p := w.do(hostB, "iqn.x:host", wire.DevAttrQry, wire.OK, wire.Str(wire.NodeName, iqn), wire.Ask(wire.Delimiter),
		wire.Ask(wire.PortalIP)); len(p) != 1 || p[0].Addr() != hostA {
		t.Errorf("hosts find it at %v", p)
	}

	// Repeating the registration changes nothing, so the Raft log does not grow.
	before := w.db.Entities[hostA.String()]
	w.do(hostA, iqn, wire.DevAttrReg, wire.OK, id, wire.Ask(wire.Delimiter), id, wire.Str(wire.NodeName, iqn),
		wire.Num(wire.NodeType, 1))
	if w.db.Entities[hostA.String()] != before {
		t.Error("a registration that changes nothing makes a new record")
	}
}

func TestDomains(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	w.register(hostA, "iqn.x:array", wire.TypeTarget)
	w.register(hostB, "iqn.x:friend", wire.TypeInitiator)
	if s := w.sees(hostB, "iqn.x:friend", wire.TypeTarget); s != "array one" {
		t.Errorf("without a domain: %q", s)
	}
	control := func(f wire.Function, attrs ...wire.Attr) []wire.Attr {
		return w.do(hostA, "iqn.x:control", f, wire.OK, attrs...)
	}
	dd := control(wire.DDReg, wire.Ask(wire.Delimiter), wire.Str(wire.DomainName, "mysql"),
		wire.Str(wire.MemberName, "iqn.x:friend"), wire.Str(wire.MemberName, "iqn.x:two"))[0]
	if a, b := w.sees(hostB, "iqn.x:friend", wire.TypeTarget), w.sees(hostB, "iqn.x:other",
		wire.TypeTarget); a != "two" || b != "array" {
		t.Errorf("in a domain: %q, and outside %q", a, b)
	}
	w.do(hostA, "iqn.x:control", wire.DDReg, wire.InvalidRegistration, wire.Ask(wire.Delimiter),
		wire.Str(wire.DomainName, "mysql"))

	// A disabled set deactivates its domains.
	set := control(wire.DDSReg, wire.Ask(wire.Delimiter), wire.Str(wire.SetName, "night"), dd)[0]
	if s := w.sees(hostB, "iqn.x:friend", wire.TypeTarget); s != "array one" {
		t.Errorf("its set is off: %q", s)
	}
	w.do(hostB, "iqn.x:friend", wire.DevAttrQry, wire.NoSuchEntry, dd, wire.Ask(wire.Delimiter), wire.Ask(wire.MemberName))
	control(wire.DDSReg, set, wire.Ask(wire.Delimiter), wire.Num(wire.SetStatus, 1))
	if s := w.sees(hostB, "iqn.x:friend", wire.TypeTarget); s != "two" {
		t.Errorf("its set is on: %q", s)
	}
	if got := fmt.Sprint(w.do(hostB, "iqn.x:friend", wire.DevAttrQry, wire.OK, dd, wire.Ask(wire.Delimiter),
		wire.Ask(wire.MemberName))); !strings.Contains(got, "iqn.x:two") {
		t.Errorf("members of its domain: %s", got)
	}
	control(wire.DDSDereg, set, wire.Ask(wire.Delimiter))

	control(wire.DDDereg, dd, wire.Ask(wire.Delimiter), wire.Str(wire.MemberName, "iqn.x:two"))
	if s := w.sees(hostB, "iqn.x:friend", wire.TypeTarget); s != "" {
		t.Errorf("alone in its domain: %q", s)
	}
	control(wire.DDDereg, dd, wire.Ask(wire.Delimiter))
	if s := w.sees(hostB, "iqn.x:friend", wire.TypeTarget); s != "array one" {
		t.Errorf("after the domain: %q", s)
	}
}

// A node keeps its index while it is a member of a domain, even if it has not registered before.
func TestMembersKeepTheirNumbers(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	dd := w.do(hostA, "iqn.x:control", wire.DDReg, wire.OK, wire.Ask(wire.Delimiter), wire.Str(wire.MemberName, "iqn.x:late"))
	i := slices.IndexFunc(dd, func(a wire.Attr) bool { return a.Tag == wire.MemberIndex })
	number := func() uint32 {
		return w.do(hostB, "iqn.x:late", wire.DevAttrQry, wire.OK, wire.Str(wire.NodeName, "iqn.x:late"),
			wire.Ask(wire.Delimiter), wire.Ask(wire.NodeIndex))[0].Num()
	}
	for range 2 {
		w.register(hostB, "iqn.x:late", wire.TypeInitiator)
		if n := number(); n != dd[i].Num() {
			t.Errorf("it has the number %d, and was promised %d", n, dd[i].Num())
		}
		w.do(hostB, "iqn.x:late", wire.DevDereg, wire.OK, wire.Ask(wire.Delimiter),
			wire.Str(wire.NodeName, "iqn.x:late"), wire.Addr(wire.PortalIP, hostB), wire.Num(wire.PortalPort, 3260))
	}
}

// Adding one of the server's own targets to a domain must not move later indexes into the range of
// the server's own objects, where they could collide.
func TestNumbersApart(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	w.do(hostA, "iqn.x:control", wire.DDReg, wire.OK, wire.Ask(wire.Delimiter), wire.Str(wire.MemberName, "iqn.x:two"))
	w.register(hostB, "iqn.x:array", wire.TypeTarget)
	if n := w.db.Last.Index; n == 0 || n > 10 {
		t.Errorf("the last number is %d", n)
	}
}

// DevGetNext returns every object once, even if the current object is removed in the meantime.
func TestGetNext(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	for i := range 5 {
		w.register(netip.AddrFrom4([4]byte{192, 0, 2, byte(100 + i)}), fmt.Sprintf("iqn.x:n%d", i), wire.TypeTarget)
	}
	at, seen := wire.Ask(wire.NodeName), ""
	for {
		m := &wire.Message{Function: wire.DevGetNext,
			Attrs: []wire.Attr{wire.Str(wire.NodeName, "iqn.x:control"), at, wire.Ask(wire.Delimiter),
				wire.Ask(wire.NodeType)}}
		a, _ := w.db.Do(Call{Message: m, From: hostA, Now: now})
		if a.Status == wire.NoSuchEntry {
			break
		}
		key, rest := a.Parts()
		if a.Status != wire.OK || len(key) != 1 || len(rest) != 1 || rest[0].Num() != 1 {
			t.Fatalf("%v %v", a.Status, a.Attrs)
		}
		at = key[0]
		seen += strings.TrimPrefix(at.Str(), "iqn.x:") + " "
		if at.Str() == "iqn.x:n2" {
			w.db = w.db.Drop("isns:0003", netip.Addr{}, 0)
		}
	}
	if seen != "n0 n1 n2 n3 n4 one two " {
		t.Errorf("it comes to %s", seen)
	}
}

// The server connects only to a client's source address, regardless of the portals that it claims.
func TestNotificationAddresses(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	w.register(hostA, "iqn.x:array", wire.TypeTarget, wire.Num(wire.ESIPort, 700), wire.Num(wire.ESIInterval, 1),
		wire.Num(wire.SCNPort, 701),
		wire.Addr(wire.PortalIP, hostB), wire.Num(wire.PortalPort, 3260), wire.Num(wire.ESIPort, 22), wire.Num(wire.SCNPort, 22),
		wire.Addr(wire.PortalIP, hostA), wire.Num(wire.PortalPort, 3261), wire.Num(wire.ESIPort, wire.UDP|53))
	var q []string
	for _, x := range w.db.Questions(now) {
		q = append(q, fmt.Sprintf("%v:%d at %v udp=%v here=%v every %v", x.IP, x.Port, x.To, x.To.UDP, x.Here, x.Every))
	}
	if want := []string{"192.0.2.1:3260 at 192.0.2.1:700 udp=false here=true every 5s",
		"192.0.2.2:3260 at 192.0.2.1:22 udp=false here=false every 5s",
		"192.0.2.1:3261 at 192.0.2.1:53 udp=true here=true every 5s"}; !slices.Equal(q, want) {
		t.Errorf("it asks\n%s\nwant\n%s", strings.Join(q, "\n"), strings.Join(want, "\n"))
	}
	w.do(hostA, "iqn.x:array", wire.SCNReg, wire.OK, wire.Str(wire.NodeName, "iqn.x:array"), wire.Ask(wire.Delimiter),
		wire.Num(wire.NodeSCNs, wire.ObjectAdded|wire.ObjectRemoved|wire.OnlyInitiators))
	w.do(hostA, "iqn.x:array", wire.SCNReg, wire.SCNRejected, wire.Str(wire.NodeName, "iqn.x:array"),
		wire.Ask(wire.Delimiter), wire.Num(wire.NodeSCNs, wire.Management))

	old := w.db
	w.register(hostB.Next(), "iqn.x:host", wire.TypeInitiator)
	w.register(hostB.Next().Next(), "iqn.x:target", wire.TypeTarget)
	n := w.db.Notices(old, now)
	if len(n) != 1 || n[0].To.String() != "192.0.2.1:701" ||
		!strings.HasSuffix(fmt.Sprint(n[0].Message.Attrs), `SCN bitmap 8 iSCSI name "iqn.x:host"]`) {
		t.Errorf("of an initiator and a target that came it hears %+v", n)
	}
	if n = old.Notices(w.db, now); len(n) != 1 || !strings.Contains(fmt.Sprint(n[0].Message.Attrs), "SCN bitmap 16") {
		t.Errorf("of one that went it hears %+v", n)
	}

	// Once all portals that can be monitored reliably have stopped responding, the whole entity is
	// removed.
	id := w.db.ofNode("iqn.x:array").ID()
	db := w.db.Drop(id, hostA, 3260)
	if e := db.ofNode("iqn.x:array"); e == nil || len(e.esiPortals()) != 2 {
		t.Errorf("without one of its portals it is %+v", e)
	}
	if db.Drop(id, hostA, 3261).ofNode("iqn.x:array") != nil {
		t.Error("it is still there")
	}
}

// Many changes are split into messages that a client can receive, each of which fits in one UDP
// frame or one TCP PDU.
func TestManyNotices(t *testing.T) {
	t.Parallel()
	for port, most := range map[uint32]int{wire.UDP | 701: 1460, 701: 1 << 16} {
		w := &world{t, newDB()}
		w.register(hostA, "iqn.x:host", wire.TypeInitiator, wire.Num(wire.SCNPort, port))
		w.do(hostA, "iqn.x:host", wire.SCNReg, wire.OK, wire.Str(wire.NodeName, "iqn.x:host"), wire.Ask(wire.Delimiter),
			wire.Num(wire.NodeSCNs, wire.ObjectAdded))
		old := w.db
		for k := range 2 {
			attrs := []wire.Attr{wire.Ask(wire.Delimiter), wire.Ask(wire.EntityID)}
			for i := range maxNodes {
				attrs = append(attrs, wire.Str(wire.NodeName, fmt.Sprintf("iqn.%d:%0200d", k, i)))
			}
			w.do(hostB, fmt.Sprintf("iqn.%d:%0200d", k, 0), wire.DevAttrReg, wire.OK, attrs...)
		}
		names := map[string]bool{}
		for _, n := range w.db.Notices(old, now) {
			size := len(n.Message.Append(nil))
			if n.To.UDP != (port > wire.UDP) || size > most || n.Message.Attrs[0].Str() != "iqn.x:host" {
				t.Errorf("%d bytes go to %+v: %v", size, n.To, n.Message.Attrs[0])
			}
			for _, a := range n.Message.Attrs[2:] {
				if a.Tag == wire.NodeName {
					names[a.Str()] = true
				}
			}
		}
		if len(names) != 2*maxNodes {
			t.Errorf("it hears of %d nodes that came, of %d", len(names), 2*maxNodes)
		}
	}
}

// The size and the number of entities are limited.
func TestLimits(t *testing.T) {
	t.Parallel()
	w := &world{t, newDB()}
	attrs := []wire.Attr{wire.Ask(wire.Delimiter), wire.Ask(wire.EntityID)}
	for i := range maxNodes {
		attrs = append(attrs, wire.Str(wire.NodeName, fmt.Sprintf("iqn.x:%d", i)))
	}
	w.do(hostA, "iqn.x:0", wire.DevAttrReg, wire.OK, attrs...)
	w.do(hostA, "iqn.x:0", wire.DevAttrReg, wire.Busy, append(attrs, wire.Str(wire.NodeName, "iqn.x:more"))...)
	for i := range maxEntities {
		a := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
		want := wire.OK
		if len(w.db.Entities) > maxEntities {
			want = wire.Busy
		}
		w.do(a, fmt.Sprintf("iqn.y:%d", i), wire.DevAttrReg, want, wire.Ask(wire.Delimiter),
			wire.Str(wire.NodeName, fmt.Sprintf("iqn.y:%d", i)))
	}
	if len(w.db.Entities) != maxEntities+1 {
		t.Errorf("%d entities", len(w.db.Entities))
	}
}

func FuzzDo(f *testing.F) {
	reg := &wire.Message{Function: wire.DevAttrReg,
		Attrs: []wire.Attr{wire.Str(wire.NodeName, "iqn.x:a"), wire.Ask(wire.Delimiter), wire.Ask(wire.EntityID),
			wire.Str(wire.NodeName, "iqn.x:a"), wire.Num(wire.GroupTag, 2), wire.Addr(wire.GroupIP, hostA),
			wire.Num(wire.GroupPort, 1), wire.Addr(wire.PortalIP, hostA), wire.Num(wire.PortalPort, 1),
			wire.Str(wire.GroupNode, "iqn.x:a"), wire.Addr(wire.GroupIP, hostA), wire.Num(wire.GroupPort, 1),
			wire.Num(wire.GroupTag, 3)}}
	for fn := wire.DevAttrReg; fn <= wire.DDSDereg; fn++ {
		m := *reg
		m.Function = fn
		f.Add(m.Append(reg.Append(nil)), true)
	}
	f.Add((&wire.Message{Function: wire.DDReg, Attrs: []wire.Attr{wire.Str(wire.NodeName, "iqn.x:a"),
		wire.Ask(wire.Delimiter), wire.Str(wire.MemberName, "iqn.x:a"),
		wire.Addr(wire.MemberIP, hostA), wire.Num(wire.MemberPort, 1), wire.Num(wire.MemberIndex, 1)}}).Append(nil), true)
	f.Fuzz(func(t *testing.T, b []byte, admin bool) {
		db := newDB()
		r := bytes.NewReader(b)
		for {
			m, err := wire.Read(r, 1<<16)
			if errors.As(err, new(*wire.FormatError)) {
				continue
			}
			if err != nil {
				return
			}
			old := db
			_, db = db.Do(Call{Message: m, From: hostA, Admin: admin, Now: now})
			db.Notices(old, now)
			db.Questions(now)
			if db.Entities["isns:cluster"] != old.Entities["isns:cluster"] {
				t.Fatalf("%+v changes the server's own", m)
			}
		}
	})
}
