// Package isns is the Internet Storage Name Service (RFC 4171), which tells hosts where their
// targets are.
//
//	db.go        what is known: entities (machines, arrays, clusters) with their nodes and portals, and domains
//	call.go      a request, and who may do what
//	register.go  DevAttrReg, DevDereg, SCNReg
//	query.go     DevAttrQry, DevGetNext
//	domains.go   discovery domains and their sets: who sees whom
//	notice.go    what nodes are told when something changes
//	quota.go     how much each client may store
//	conflicts.go registrations of the server's own names and portals
//	serve.go     the server's connections, and what strangers may cost it
//	client.go    requests to a server, and questions of a server to its clients
//
// DB.Do answers a request over a picture of what is known and gives the next picture. It is pure:
// a cluster keeps the records in its log and has any node answer.
//
// Storage row: it imports iscsi and isns/wire, and nothing of the cluster.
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

// Object is attributes in the order in which they came.
type Object []wire.Attr

// Get is an attribute of the object, without a value if it has none.
func (o Object) Get(t wire.Tag) wire.Attr {
	for _, a := range o {
		if a.Tag == t {
			return a
		}
	}
	return wire.Ask(t)
}

// with is the object with an attribute changed; one without a value is taken away.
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
	// Gone is one that was taken away while others still refer to it: it keeps its index and its
	// portal groups for when it comes again.
	Gone bool `json:"gone,omitempty"`
}

// Link is a portal group: that a node is reached through a portal, by their indexes.
type Link struct {
	Node   uint32 `json:"node"`
	Portal uint32 `json:"portal"`
	Tag    uint32 `json:"tag"`
	None   bool   `json:"none,omitempty"` // it is not reached there
	Index  uint32 `json:"index"`
}

// Entity is a machine, an array or a cluster. Its record is never changed, only replaced.
type Entity struct {
	Object  Object `json:"object"`
	Nodes   []Part `json:"nodes,omitempty"`
	Portals []Part `json:"portals,omitempty"`
	Links   []Link `json:"links,omitempty"`

	Source string     `json:"source"` // iSCSI name that registered it
	From   netip.Addr `json:"from"`   // and where that came from

	// Reach says for an entity that nobody has registered whether a node of it is reached through
	// a portal, and with which tag. Such an entity is the server's own, and nobody changes it.
	Reach func(node, portal Object) (tag uint32, ok bool) `json:"-"`
}

// ID is the entity's identifier.
func (e *Entity) ID() string { return e.Object.Get(wire.EntityID).Str() }

// Own tells whether it is the server's own.
func (e *Entity) Own() bool { return e.Reach != nil }

func (e *Entity) clone() *Entity {
	c := *e
	c.Nodes, c.Portals, c.Links = slices.Clone(e.Nodes), slices.Clone(e.Portals), slices.Clone(e.Links)
	return &c
}

// node is the place of a node by name, -1 if there is none.
func (e *Entity) node(name string) int {
	return slices.IndexFunc(e.Nodes, func(p Part) bool { return p.Object.Get(wire.NodeName).Str() == name })
}

// portal is the place of a portal by address and port.
func (e *Entity) portal(ip, port wire.Attr) int {
	return slices.IndexFunc(e.Portals, func(p Part) bool {
		return p.Object.Get(wire.PortalIP).Addr() == ip.Addr() && p.Object.Get(wire.PortalPort).Num() == port.Num()
	})
}

// group is the portal group of a node and a portal, nil if the one is not reached through the other.
func (e *Entity) group(node, portal Object) Object {
	var tag, index uint32
	if e.Reach != nil {
		t, ok := e.Reach(node, portal)
		if !ok {
			return nil
		}
		tag = t
		// Nobody asks for these by number; it has to be one that differs.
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
		{Tag: wire.GroupIP, Value: portal.Get(wire.PortalIP).Value}, {Tag: wire.GroupPort, Value: portal.Get(wire.PortalPort).Value},
		wire.Num(wire.GroupTag, tag), wire.Num(wire.GroupIndex, index)}
}

// Member of a domain: a node by its name, or a portal.
type Member struct {
	Node  string     `json:"node,omitempty"`
	IP    netip.Addr `json:"ip,omitzero"`
	Port  uint32     `json:"port,omitempty"`
	Index uint32     `json:"index"` // that it has, or will have when it registers
}

// Domain is a discovery domain: its members see each other.
type Domain struct {
	ID       uint32   `json:"id"`
	Name     string   `json:"name"`
	Features uint32   `json:"features,omitempty"`
	Members  []Member `json:"members,omitempty"`
}

// Set of domains. Those that are in sets count only if one of these is on.
type Set struct {
	ID      uint32   `json:"id"`
	Name    string   `json:"name"`
	On      bool     `json:"on"`
	Domains []uint32 `json:"domains,omitempty"`
}

// Last are the numbers that were given last. None is given twice.
type Last struct {
	Index  uint32 `json:"index"`
	Entity uint32 `json:"entity"` // in identifiers
}

// Rules are what a server is set to.
type Rules struct {
	// Allows tells whether an initiator may log in to a target of the server's own: without a domain
	// it sees those. nil: it sees all.
	Allows func(target, initiator string, from netip.Addr) bool
	// Control tells whether a node may see and change everything.
	Control func(name string, from netip.Addr) bool
	// Hidden: who is in no domain sees nobody else that has registered.
	Hidden bool
	Period uint32 // seconds for which a registration lasts
	Prefix string // of identifiers that the server makes
	MinESI uint32 // seconds
	Quota  Quota
	// Reserved lists normalized names that belong to the server although its own entity does not
	// publish them, such as those of offline targets.
	Reserved []string
}

// DB is a picture of what is known. It is never changed, only replaced.
type DB struct {
	Rules
	Entities map[string]*Entity // by identifier
	Domains  map[uint32]*Domain
	Sets     map[uint32]*Set
	Last     Last

	zones map[string][]uint32 // active domains by the name of a node
	own   *ownParts           // own is computed on first use.
}

// New makes an empty picture.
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

// List is the entities by their indexes.
func (db *DB) List() []*Entity {
	return slices.SortedFunc(maps.Values(db.Entities), func(a, b *Entity) int {
		return cmp.Compare(a.Object.Get(wire.EntityIndex).Num(), b.Object.Get(wire.EntityIndex).Num())
	})
}

func (db *DB) index() uint32 {
	db.Last.Index++
	return db.Last.Index
}

// ofNode is the entity that has a node, nil if none.
func (db *DB) ofNode(name string) *Entity {
	for _, e := range db.Entities {
		if i := e.node(name); i >= 0 && db.listed(e, e.Nodes[i]) {
			return e
		}
	}
	return nil
}

// without is the picture after a part of an entity was taken away; an entity without nodes and
// portals goes too.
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

// gone is the part after it was taken away.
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

// maxGone is how many parts that were taken away an entity remembers.
const maxGone = 8

// put places an entity, without what nothing refers to any more. It gives nil if nothing is left.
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

// name is an iSCSI name as it is compared.
func name(a wire.Attr) string { return iscsi.NormalizeName(a.Str()) }
