package isns

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// Call is an iSNS request together with its origin.
type Call struct {
	Message *wire.Message
	From    netip.Addr // the client's address
	To      netip.Addr // the server address on which it arrived
	Admin   bool       // made by an operator, who may see and change everything
	Now     time.Time
}

// caller is a call with the identity and rights of its sender.
type caller struct {
	Call
	name string // normalized name of the message's source
	may  bool   // may see and change everything
}

// Changes reports whether a function may modify the database.
func Changes(f wire.Function) bool {
	switch f {
	case wire.DevAttrReg, wire.DevDereg, wire.SCNReg, wire.SCNDereg, wire.DDReg, wire.DDDereg, wire.DDSReg, wire.DDSDereg:
		return true
	}
	return false
}

// Do handles a call and returns the response and the resulting database, which is db itself if
// nothing changed.
func (db *DB) Do(c Call) (*wire.Message, *DB) {
	answer, next, _ := db.Explain(c)
	return answer, next
}

// Explain is like Do, but also returns why the call was refused, which the response cannot carry.
// The cause is empty if the call succeeded.
func (db *DB) Explain(c Call) (response *wire.Message, after *DB, cause string) {
	m := c.Message
	who := &caller{Call: c, name: iscsi.NormalizeName(m.Source())}
	who.may = c.Admin || db.Control != nil && db.Control(who.name, c.From)
	who.Message = who.withIntendedAddresses()
	answer := &wire.Message{Function: m.Function, Response: true, Server: true, Transaction: m.Transaction}
	if who.name == "" && !c.Admin {
		answer.Status = wire.SourceAbsent
		return answer, db, answer.Status.Error()
	}

	next := db
	if Changes(m.Function) {
		next = db.clone()
	}
	do := map[wire.Function]func(*DB, *caller) ([]wire.Attr, error){
		wire.DevAttrReg: (*DB).register, wire.DevDereg: (*DB).deregister, wire.SCNReg: (*DB).listen,
		wire.SCNDereg:   (*DB).listen,
		wire.DevAttrQry: (*DB).query, wire.DevGetNext: (*DB).next,
		wire.DDReg: (*DB).domain, wire.DDDereg: (*DB).domainGone, wire.DDSReg: (*DB).set, wire.DDSDereg: (*DB).setGone,
	}[m.Function]
	if do == nil {
		answer.Status = wire.NotSupported
		return answer, db, answer.Status.Error()
	}
	attrs, err := do(next, who)
	if err == nil && next != db {
		err = db.Quota.check(db, next)
	}
	if err != nil {
		answer.Status = statusOf(err)
		return answer, db, err.Error()
	}
	answer.Attrs = attrs
	return answer, next, ""
}

// refuse returns an error that has the status for the client and a cause for the log.
func refuse(status wire.Status, format string, a ...any) error {
	return fmt.Errorf("%w: %.400s", status, fmt.Sprintf(format, a...))
}

func statusOf(err error) wire.Status {
	var s wire.Status
	if errors.As(err, &s) {
		return s
	}
	return wire.Internal
}

// owns reports whether the caller may change an entity. An unprivileged caller must be a node of
// the entity or the source that registered it. Because a name can be forged, the call must also
// come from the address that registered the entity or from the address of one of its portals.
func (c *caller) owns(e *Entity) bool {
	if e.Own() {
		return false
	}
	if c.may {
		return true
	}
	if i := e.node(c.name); c.name != e.Source && (i < 0 || e.Nodes[i].Gone) {
		return false
	}
	if c.From == e.From {
		return true
	}
	for _, p := range e.Portals {
		if !p.Gone && p.Object.Get(wire.PortalIP).Addr() == c.From {
			return true
		}
	}
	return false
}

// withIntendedAddresses returns the message with the portal addresses that the sender intended.
// Unless it is configured with an address, tgtd listens on all addresses and registers the iSNS
// server's address as its portal. withIntendedAddresses replaces that address, and an unspecified
// address, with the sender's.
func (c *caller) withIntendedAddresses() *wire.Message {
	m := c.Message
	if m.Function != wire.DevAttrReg && m.Function != wire.DevDereg || !c.From.IsValid() {
		return m
	}
	out := *m
	out.Attrs = slices.Clone(m.Attrs)
	for i, a := range out.Attrs {
		if a.Tag != wire.PortalIP && a.Tag != wire.GroupIP || len(a.Value) == 0 {
			continue
		}
		if x := a.Addr(); x == c.To || x.IsUnspecified() {
			out.Attrs[i] = wire.Addr(a.Tag, c.From)
		}
	}
	return &out
}

// Registrant returns the key of the entity that the message's source belongs to, provided that the
// message came from one of that entity's addresses. Such a message refreshes the registration.
// Registrant returns "" if there is no such entity.
func (db *DB) Registrant(m *wire.Message, from netip.Addr) string {
	c := &caller{Call: Call{From: from}, name: iscsi.NormalizeName(m.Source())}
	for key, e := range db.Entities {
		if c.name != "" && c.owns(e) {
			return key
		}
	}
	return ""
}

// Drop returns the database without an unresponsive entity, or without only one of its portals if
// ip is valid.
func (db *DB) Drop(id string, ip netip.Addr, port uint32) *DB {
	next := db.clone()
	e := next.Entities[strings.ToLower(id)]
	if e == nil || e.Own() {
		return db
	}
	if !ip.IsValid() {
		delete(next.Entities, strings.ToLower(id))
		return next
	}
	i := e.portal(wire.Addr(wire.PortalIP, ip), wire.Num(wire.PortalPort, port))
	if i < 0 || e.Portals[i].Gone {
		return db
	}
	e = next.without(e, -1, i)
	if e != nil && !slices.ContainsFunc(e.esiPortals(), func(i int) bool { return e.isSourceAddress(&e.Portals[i]) }) {
		delete(next.Entities, strings.ToLower(id)) // no remaining portal can be monitored reliably
	}
	return next
}
