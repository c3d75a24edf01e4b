// Package isns implements the Internet Storage Name Service (RFC 4171), which hosts use to discover
// their targets.
//
//	db.go         the database: entities (machines, arrays, clusters), their nodes and portals, and domains
//	call.go       request dispatch and authorization
//	register.go   DevAttrReg, DevDereg, SCNReg
//	query.go      DevAttrQry, DevGetNext
//	domains.go    discovery domains and domain sets, which control visibility
//	notice.go     state change notifications and status inquiries
//	quota.go      how much each client may store
//	conflicts.go  registrations of the server's own names and portals
//	serve.go      the server's connections, and the limits for unauthenticated clients
//	client.go     requests to a server, and a server's requests to its clients
//
// DB.Do handles a request against an immutable database and returns the next database. It is pure,
// so a cluster can store the records in its Raft log and let any node respond.
//
// The package imports iscsi and isns/wire, and no cluster package.
package isns

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// Object is a list of attributes in the order in which they were received.
type Object []wire.Attr

// Get returns an attribute of the object. The attribute has no value if the object does not have
// it.
func (o Object) Get(t wire.Tag) wire.Attr {
	for _, a := range o {
		if a.Tag == t {
			return a
		}
	}
	return wire.Ask(t)
}

// with returns a copy of the object in which a is set. An attribute without a value is removed.
func (o Object) with(a wire.Attr) Object {
	o = slices.Clone(o)
	i := slices.IndexFunc(o, func(x wire.Attr) bool { return x.Tag == a.Tag })
	switch {
	case i >= 0 && len(a.Value) == 0:
		return slices.Delete(o, i, i+1)
	case i >= 0:
		o[i] = a
	case len(a.Value) > 0:
		o = append(o, a)
	}
	return o
}

// Part is a node or a portal of an entity.
type Part struct {
	Object Object `json:"object"`
	// Gone marks a deregistered part that other parts still refer to. It keeps its index and its
	// portal groups in case it is registered again.
	Gone bool `json:"gone,omitempty"`
}

// Link is a portal group. It connects a node to a portal, both identified by their indexes.
type Link struct {
	Node   uint32 `json:"node"`
	Portal uint32 `json:"portal"`
	Tag    uint32 `json:"tag"`
	None   bool   `json:"none,omitempty"` // the node is not reachable through the portal
	Index  uint32 `json:"index"`
}

// Entity is an iSNS network entity, such as a machine, an array or a cluster. A stored Entity is
// never modified, only replaced.
type Entity struct {
	Object  Object `json:"object"`
	Nodes   []Part `json:"nodes,omitempty"`
	Portals []Part `json:"portals,omitempty"`
	Links   []Link `json:"links,omitempty"`

	Source string     `json:"source"` // iSCSI name that registered it
	From   netip.Addr `json:"from"`   // address that the registration came from

	// Reach is set only for the server's own entity, which is not registered by a client and cannot
	// be changed by one. It reports whether a node is reachable through a portal, and with which
	// portal group tag.
	Reach func(node, portal Object) (tag uint32, ok bool) `json:"-"`
}

// ID returns the entity's identifier.
func (e *Entity) ID() string { return e.Object.Get(wire.EntityID).Str() }

// Own reports whether e is the server's own entity.
func (e *Entity) Own() bool { return e.Reach != nil }

func (e *Entity) clone() *Entity {
	c := *e
	c.Nodes, c.Portals, c.Links = slices.Clone(e.Nodes), slices.Clone(e.Portals), slices.Clone(e.Links)
	return &c
}

// node returns the position of the named node in e.Nodes, or -1.
func (e *Entity) node(name string) int {
	return slices.IndexFunc(e.Nodes, func(p Part) bool { return p.Object.Get(wire.NodeName).Str() == name })
}

// portal returns the position of the portal with this address and port in e.Portals, or -1.
func (e *Entity) portal(ip, port wire.Attr) int {
	return slices.IndexFunc(e.Portals, func(p Part) bool {
		return p.Object.Get(wire.PortalIP).Addr() == ip.Addr() && p.Object.Get(wire.PortalPort).Num() == port.Num()
	})
}

// group returns the portal group of a node and a portal, or nil if the node is not reachable
// through the portal.
func (e *Entity) group(node, portal Object) Object {
	var tag, index uint32
	if e.Reach != nil {
		t, ok := e.Reach(node, portal)
		if !ok {
			return nil
		}
		tag = t
		// Clients do not look these groups up by index, so the index only has to be distinct.
		index = 1<<31 | node.Get(wire.NodeIndex).Num()<<12&(1<<31-1) ^ portal.Get(wire.PortalIndex).Num()&(1<<31-1)
	} else {
		i := slices.IndexFunc(e.Links, func(l Link) bool {
			return l.Node == node.Get(wire.NodeIndex).Num() && l.Portal == portal.Get(wire.PortalIndex).Num()
		})
		if i < 0 || e.Links[i].None {
			return nil
		}
		tag, index = e.Links[i].Tag, e.Links[i].Index
	}
	return Object{wire.Attr{Tag: wire.GroupNode, Value: node.Get(wire.NodeName).Value},
		{Tag: wire.GroupIP, Value: portal.Get(wire.PortalIP).Value},
		{Tag: wire.GroupPort, Value: portal.Get(wire.PortalPort).Value},
		wire.Num(wire.GroupTag, tag), wire.Num(wire.GroupIndex, index)}
}

// Member is a member of a discovery domain, either a named node or a portal.
type Member struct {
	Node  string     `json:"node,omitempty"`
	IP    netip.Addr `json:"ip,omitzero"`
	Port  uint32     `json:"port,omitempty"`
	Index uint32     `json:"index"` // its index, or the one it will get when it registers
}

// Domain is a discovery domain. Its members can discover each other.
type Domain struct {
	ID       uint32   `json:"id"`
	Name     string   `json:"name"`
	Features uint32   `json:"features,omitempty"`
	Members  []Member `json:"members,omitempty"`
}

// Set is a discovery domain set. A domain that belongs to sets is active only if one of them is
// enabled.
type Set struct {
	ID      uint32   `json:"id"`
	Name    string   `json:"name"`
	On      bool     `json:"on"`
	Domains []uint32 `json:"domains,omitempty"`
}

// Last holds the most recently assigned numbers. A number is never reused.
type Last struct {
	Index  uint32 `json:"index"`
	Entity uint32 `json:"entity"` // used in generated entity identifiers
}

// Rules is the configuration of a server.
type Rules struct {
	// Allows reports whether an initiator may log in to one of the server's own targets. An
	// initiator that is in no domain discovers only those targets. If Allows is nil, it discovers
	// all of them.
	Allows func(target, initiator string, from netip.Addr) bool
	// Control reports whether a node is a control node, which may see and change everything.
	Control func(name string, from netip.Addr) bool
	// Hidden prevents a node that is in no domain from discovering other registered clients.
	Hidden bool
	Period uint32 // seconds for which a registration lasts
	Prefix string // prefix of generated entity identifiers
	MinESI uint32 // seconds
	Quota  Quota
	// Reserved lists normalized names that belong to the server although its own entity does not
	// publish them, such as those of offline targets.
	Reserved []string
}

// DB is a version of the iSNS database. It is never modified, only replaced.
type DB struct {
	Rules
	Entities map[string]*Entity // by identifier
	Domains  map[uint32]*Domain
	Sets     map[uint32]*Set
	Last     Last

	zones map[string][]uint32 // active domains by the name of a node
	own   *ownParts           // own is computed on first use.
}

// New returns an empty database.
func New(r Rules) *DB {
	r.Prefix = cmp.Or(r.Prefix, "isns:")
	return &DB{Rules: r, Entities: map[string]*Entity{}, Domains: map[uint32]*Domain{}, Sets: map[uint32]*Set{}}
}

func (db *DB) clone() *DB {
	c := *db
	c.Entities, c.Domains, c.Sets, c.zones = maps.Clone(db.Entities), maps.Clone(db.Domains), maps.Clone(db.Sets), nil
	c.own = nil
	return &c
}

// List returns the entities, sorted by index.
func (db *DB) List() []*Entity {
	return slices.SortedFunc(maps.Values(db.Entities), func(a, b *Entity) int {
		return cmp.Compare(a.Object.Get(wire.EntityIndex).Num(), b.Object.Get(wire.EntityIndex).Num())
	})
}

func (db *DB) index() uint32 {
	db.Last.Index++
	return db.Last.Index
}

// ofNode returns the entity that contains the named node, or nil.
func (db *DB) ofNode(name string) *Entity {
	for _, e := range db.Entities {
		if i := e.node(name); i >= 0 && db.listed(e, e.Nodes[i]) {
			return e
		}
	}
	return nil
}

// without removes a node or a portal from an entity, stores the result and returns it. An entity
// that has no nodes and no portals left is removed too.
func (db *DB) without(e *Entity, node, portal int) *Entity {
	c := e.clone()
	if node >= 0 {
		c.Nodes[node] = c.Nodes[node].gone()
	}
	if portal >= 0 {
		c.Portals[portal] = c.Portals[portal].gone()
	}
	return db.put(c)
}

// gone returns the deregistered form of a part, which keeps only its key and index.
func (p Part) gone() Part {
	out := Part{Gone: true}
	for _, a := range p.Object {
		switch a.Tag {
		case wire.NodeName, wire.NodeIndex, wire.PortalIP, wire.PortalPort, wire.PortalIndex:
			out.Object = append(out.Object, a)
		}
	}
	return out
}

// maxGone is the number of deregistered nodes, and of deregistered portals, that an entity retains.
const maxGone = 8

// put stores an entity after pruning the parts and links that are no longer referenced. If no
// registered node or portal is left, it removes the entity and returns nil.
func (db *DB) put(e *Entity) *Entity {
	there := func(p Part) bool { return !p.Gone }
	key := strings.ToLower(e.ID())
	if !slices.ContainsFunc(e.Nodes, there) && !slices.ContainsFunc(e.Portals, there) {
		delete(db.Entities, key)
		return nil
	}
	drop := func(list []Part, index wire.Tag, others []Part) []Part {
		n := 0
		for i := len(list) - 1; i >= 0; i-- {
			if list[i].Gone {
				if n++; n > maxGone || !slices.ContainsFunc(others, there) {
					list = slices.Delete(list, i, i+1)
				}
			}
		}
		return list
	}
	e.Nodes, e.Portals = drop(e.Nodes, wire.NodeIndex, e.Portals), drop(e.Portals, wire.PortalIndex, e.Nodes)
	has := func(list []Part, t wire.Tag) map[uint32]bool {
		m := map[uint32]bool{}
		for _, p := range list {
			m[p.Object.Get(t).Num()] = true
		}
		return m
	}
	nodes, portals := has(e.Nodes, wire.NodeIndex), has(e.Portals, wire.PortalIndex)
	e.Links = slices.DeleteFunc(e.Links, func(l Link) bool { return !nodes[l.Node] || !portals[l.Portal] })
	db.Entities[key] = e
	return e
}

// name returns the normalized iSCSI name in an attribute.
func name(a wire.Attr) string { return iscsi.NormalizeName(a.Str()) }
