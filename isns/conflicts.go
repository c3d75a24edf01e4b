package isns

import (
	"net/netip"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// A client can register a name or a portal before the server has it. The server's own names and
// portals take precedence. The client's record is kept, but the conflicting parts are hidden from
// all queries and notifications for as long as the conflict lasts.

// ownParts is the set of names and portals that belong to the server.
type ownParts struct {
	names   map[string]bool
	portals map[portalKey]bool
}

type portalKey struct {
	ip   netip.Addr
	port uint32
}

func portalKeyOf(o Object) portalKey {
	return portalKey{o.Get(wire.PortalIP).Addr(), o.Get(wire.PortalPort).Num()}
}

func (db *DB) ownParts() *ownParts {
	if db.own != nil {
		return db.own
	}
	db.own = &ownParts{names: map[string]bool{}, portals: map[portalKey]bool{}}
	for _, n := range db.Reserved {
		db.own.names[n] = true
	}
	for _, e := range db.Entities {
		if !e.Own() {
			continue
		}
		for _, n := range e.Nodes {
			db.own.names[n.Object.Get(wire.NodeName).Str()] = true
		}
		for _, p := range e.Portals {
			db.own.portals[portalKeyOf(p.Object)] = true
		}
	}
	return db.own
}

// conflicts reports whether a registered node or portal of e is also one of the server's own.
func (db *DB) conflicts(e *Entity, p Part) bool {
	if e.Own() || p.Gone {
		return false
	}
	if n := p.Object.Get(wire.NodeName).Str(); n != "" {
		return db.ownParts().names[n]
	}
	return db.ownParts().portals[portalKeyOf(p.Object)]
}

// listed reports whether a node or portal of e is part of what the server publishes.
func (db *DB) listed(e *Entity, p Part) bool { return !p.Gone && !db.conflicts(e, p) }

// Conflict lists the nodes and portals of a registered entity that are hidden by the server's own
// nodes and portals.
type Conflict struct {
	Entity  *Entity
	Names   []string
	Portals []netip.AddrPort
}

// Conflicts returns the conflicts of all registered entities, in the order of registration.
func (db *DB) Conflicts() (out []Conflict) {
	for _, e := range db.List() {
		c := Conflict{Entity: e}
		for _, n := range e.Nodes {
			if db.conflicts(e, n) {
				c.Names = append(c.Names, n.Object.Get(wire.NodeName).Str())
			}
		}
		for _, p := range e.Portals {
			k := portalKeyOf(p.Object)
			if db.conflicts(e, p) {
				c.Portals = append(c.Portals, netip.AddrPortFrom(k.ip, uint16(k.port)))
			}
		}
		if len(c.Names)+len(c.Portals) > 0 {
			out = append(out, c)
		}
	}
	return out
}
