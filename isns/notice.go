package isns

import (
	"net/netip"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// Notice is a State Change Notification (SCN) for a node that has subscribed to changes.
type Notice struct {
	To      Listener
	Message *wire.Message
}

// Notices returns the notifications that are due after the database changed from old to db. They
// are derived only from the two databases, so the origin of a change does not matter.
func (db *DB) Notices(old *DB, now time.Time) (out []Notice) {
	type change struct {
		e    *Entity
		node Object
		bits uint32
	}
	var changes []change
	nodes := func(d *DB) map[string]change {
		m := map[string]change{}
		for _, e := range d.Entities {
			for _, n := range e.Nodes {
				if d.listed(e, n) {
					m[n.Object.Get(wire.NodeName).Str()] = change{e: e, node: n.Object}
				}
			}
		}
		return m
	}
	was, is := nodes(old), nodes(db)
	for n, x := range is {
		y, there := was[n]
		switch {
		case !there:
			x.bits = wire.ObjectAdded
		case x.e.Own() != y.e.Own(), x.e != y.e && !x.e.Own() && !same(x.e, y.e):
			x.bits = wire.ObjectUpdated
		case !slices.Equal(db.zone(n), old.zone(n)):
			x.bits = wire.ObjectUpdated
		default:
			continue
		}
		changes = append(changes, x)
	}
	for n, y := range was {
		if _, there := is[n]; !there {
			y.bits = wire.ObjectRemoved
			changes = append(changes, y)
		}
	}
	if len(changes) == 0 {
		return nil
	}
	slices.SortFunc(changes, func(a, b change) int {
		return slices.Compare(a.node.Get(wire.NodeName).Value, b.node.Get(wire.NodeName).Value)
	})

	for _, e := range db.List() {
		if e.Own() {
			continue
		}
		to, ok := e.scnAddress()
		if !ok {
			continue
		}
		for _, n := range e.Nodes {
			bits := n.Object.Get(wire.NodeSCNs).Num()
			if !db.listed(e, n) || bits == 0 {
				continue
			}
			me := n.Object.Get(wire.NodeName)
			c := &caller{Call: Call{From: e.From}, name: me.Str(), may: bits&wire.Management != 0}
			m, size := (*wire.Message)(nil), 0
			for _, x := range changes {
				kind, it := x.node.Get(wire.NodeType).Num(), x.node.Get(wire.NodeName)
				self := it.Str() == me.Str()
				if bits&x.bits == 0 || !self && (bits&wire.OnlyTargets != 0 && kind&wire.TypeTarget == 0 ||
					bits&wire.OnlyInitiators != 0 && kind&wire.TypeInitiator == 0) {
					continue
				}
				if db.sees(c, x.e, x.node) || old.sees(c, x.e, x.node) {
					change := []wire.Attr{wire.Num(wire.NodeSCNs, x.bits|bits&wire.Management), it}
					if m == nil || size+wire.Size(change) > to.maxAttrBytes() {
						m = &wire.Message{Function: wire.SCN, Server: true,
							Attrs: []wire.Attr{me, wire.Time(wire.Timestamp, uint64(now.Unix()))}}
						size = wire.Size(m.Attrs)
						out = append(out, Notice{To: to, Message: m})
					}
					m.Attrs, size = append(m.Attrs, change...), size+wire.Size(change)
				}
			}
		}
	}
	return out
}

// Question is an Entity Status Inquiry (ESI), which checks that a portal is still alive.
type Question struct {
	Entity string // identifier
	IP     netip.Addr
	Port   uint32
	// Here is set if the inquiry goes to the portal's own address. For any other portal, a missing
	// response may only mean that the client listens on the portal's address alone.
	Here    bool
	To      Listener
	Every   time.Duration
	Message *wire.Message
}

// Questions returns an inquiry for each portal that has requested ESIs.
func (db *DB) Questions(now time.Time) (out []Question) {
	for _, e := range db.List() {
		if e.Own() {
			continue
		}
		for _, i := range e.esiPortals() {
			o := e.Portals[i].Object
			to, _ := e.listener(o.Get(wire.ESIPort).Num())
			ip, port := o.Get(wire.PortalIP), o.Get(wire.PortalPort)
			out = append(out, Question{Entity: e.ID(), IP: ip.Addr(), Port: port.Num(),
				Here: e.isSourceAddress(&e.Portals[i]), To: to,
				Every: time.Duration(max(o.Get(wire.ESIInterval).Num(), db.MinESI, 1)) * time.Second,
				Message: &wire.Message{Function: wire.ESI, Server: true,
					Attrs: []wire.Attr{wire.Time(wire.Timestamp, uint64(now.Unix())), e.Object.Get(wire.EntityID), ip,
						port}}})
		}
	}
	return out
}
