package isns

import (
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// These limit the size and number of entities, because their records are stored in the Raft log and
// clients are not authenticated.
const (
	maxNodes    = 256
	maxPortals  = 256
	maxLinks    = 4096 // nodes times portals
	maxEntities = 512
)

// registration is the state of a DevAttrReg that is being processed. In the message's attribute
// list, the key of each object precedes the object's other attributes.
type registration struct {
	db *DB
	c  *caller
	e  *Entity // a copy

	kind   wire.Kind // kind of the object that is being read
	at     int       // its position in e.Nodes or e.Portals
	ip     wire.Attr // address of a portal whose port comes next
	named  bool      // an entity identifier attribute was read
	given  []given
	groups []group
	tag    *wire.Attr // tag of the portal groups that follow the object
	made   Object     // final attributes of the message's nodes and portals

	current  group // current has the node name and tag of the portal group that is being read.
	untagged int   // untagged is the index of the first of groups that the next tag applies to.
}

// given is a node or portal in the message. Its index is added last, after its other attributes.
type given struct {
	kind  wire.Kind
	at    int
	index uint32 // 0 if it already has an index
}

// group is a portal group that the message names.
type group struct{ node, ip, port, tag wire.Attr }

// register implements DevAttrReg (section 5.6.5.1).
func (db *DB) register(c *caller) ([]wire.Attr, error) {
	key, attrs := c.Message.Parts()
	old, id, err := db.subject(c, key, attrs)
	if err != nil {
		return nil, err
	}
	r := &registration{db: db, c: c}
	whole := len(key) == 0 || key[0].Tag == wire.EntityID
	index := uint32(0)
	if old == nil && len(db.Entities) > maxEntities {
		return nil, refuse(wire.Busy, "the limit of %d registered entities is reached", maxEntities)
	}
	if old == nil || c.Message.Replace && whole {
		if old != nil {
			id = old.ID()
			delete(db.Entities, strings.ToLower(id))
		}
		if id == "" {
			db.Last.Entity++
			id = db.Prefix + strings.Repeat("0", max(0, 4-len(strconv.Itoa(int(db.Last.Entity))))) +
				strconv.Itoa(int(db.Last.Entity))
		}
		r.e = &Entity{Object: Object{wire.Str(wire.EntityID, id)}, Source: c.name, From: c.From}
		index = db.index()
	} else {
		r.e = old.clone()
		if c.Message.Replace {
			r.remove(key)
		}
	}

	for _, a := range attrs {
		if err := r.take(a); err != nil {
			return nil, err
		}
	}
	if err := r.finish(index); err != nil {
		return nil, err
	}
	if old != nil && same(old, r.e) {
		db.Entities[strings.ToLower(id)] = old // only the timestamp differs, so keep the old record
	}
	return r.answer(key, index != 0), nil
}

// subject returns the entity that a registration refers to, and its identifier. The entity is nil
// if the registration creates a new one. Some clients send the identifier only in the attributes
// and not in the key.
func (db *DB) subject(c *caller, key, attrs []wire.Attr) (e *Entity, id string, err error) {
	named := func(a wire.Attr) bool { return a.Tag == wire.EntityID && a.Str() != "" }
	switch {
	case (len(key) == 0 || key[0].Tag == wire.EntityID && len(key[0].Value) == 0) && !slices.ContainsFunc(attrs, named):
		// A client that sends no identifier refers to its existing entity, if it has one.
		if e = db.Entities[db.Registrant(c.Message, c.From)]; e == nil {
			return nil, "", nil
		}
	case len(key) == 0 || key[0].Tag == wire.EntityID:
		all := slices.Concat(key, attrs)
		id = all[slices.IndexFunc(all, named)].Str()
		if e = db.Entities[strings.ToLower(id)]; e == nil {
			return nil, id, nil
		}
	default:
		if e, _, _ = db.find(key); e == nil {
			return nil, "", refuse(wire.InvalidRegistration,
				"the message key %v matches no registered node or portal", key[0])
		}
	}
	if !c.owns(e) {
		return nil, "", refuse(wire.Unauthorized, "entity %q belongs to another client", e.ID())
	}
	return e, e.ID(), nil
}

// find returns the listed node or portal that a key names, and its entity. The entity is nil if
// there is none.
func (db *DB) find(key []wire.Attr) (e *Entity, node, portal int) { return db.findFunc(key, db.listed) }

// findFunc is like find, but considers the nodes and portals for which accept returns true.
func (db *DB) findFunc(key []wire.Attr, accept func(*Entity, Part) bool) (e *Entity, node, portal int) {
	if len(key) == 0 || len(key[0].Value) == 0 {
		return nil, -1, -1
	}
	for _, e := range db.Entities {
		node, portal := -1, -1
		by := func(list []Part) int {
			return slices.IndexFunc(list, func(p Part) bool { return p.Object.Get(key[0].Tag).Num() == key[0].Num() })
		}
		switch key[0].Tag {
		case wire.NodeName:
			node = e.node(name(key[0]))
		case wire.NodeIndex:
			node = by(e.Nodes)
		case wire.PortalIP:
			if len(key) > 1 && key[1].Tag == wire.PortalPort {
				portal = e.portal(key[0], key[1])
			}
		case wire.PortalIndex:
			portal = by(e.Portals)
		}
		if node >= 0 && accept(e, e.Nodes[node]) || portal >= 0 && accept(e, e.Portals[portal]) {
			return e, node, portal
		}
	}
	return nil, -1, -1
}

// remove deregisters the node or portal that the message replaces.
func (r *registration) remove(key []wire.Attr) {
	if _, node, portal := r.db.find(key); node >= 0 {
		r.e.Nodes[node] = r.e.Nodes[node].gone()
	} else if portal >= 0 {
		r.e.Portals[portal] = r.e.Portals[portal].gone()
	}
}

// take processes the next attribute.
func (r *registration) take(a wire.Attr) error {
	s, known := a.Tag.Spec()
	if !known || s.Made {
		return nil // ignore unknown and server-assigned attributes
	}
	switch a.Tag {
	case wire.EntityID:
		if r.named || len(a.Value) > 0 && !strings.EqualFold(a.Str(), r.e.ID()) {
			return refuse(wire.InvalidRegistration, "the message for entity %q has a second entity identifier", r.e.ID())
		}
		r.named, r.kind = true, wire.Entity
		return nil
	case wire.PortalIP:
		r.ip = a
		if len(a.Value) > 0 {
			r.ip = wire.Addr(wire.PortalIP, a.Addr())
		}
		return nil
	case wire.PortalPort:
		return r.portal(a)
	case wire.NodeName:
		return r.node(a)
	case wire.GroupNode, wire.GroupIP, wire.GroupPort, wire.GroupTag:
		return r.group(a)
	}

	if s.Of != r.kind {
		return refuse(wire.Malformed, "attribute %v does not follow the key of its object", a)
	}
	switch {
	case a.Tag == wire.NodeType && a.Num()&wire.TypeControl != 0 && !r.c.may:
		return refuse(wire.Unauthorized, "the source is not allowed to register a control node")
	case a.Tag == wire.Period && (a.Num() == 0 || a.Num() > r.db.Period):
		a = wire.Num(wire.Period, r.db.Period)
	case a.Tag == wire.ESIInterval:
		a = wire.Num(wire.ESIInterval, max(a.Num(), r.db.MinESI))
	}
	o := &r.e.Object
	switch r.kind {
	case wire.Node:
		o = &r.e.Nodes[r.at].Object
	case wire.Portal:
		o = &r.e.Portals[r.at].Object
	}
	*o = o.with(a)
	return nil
}

// node starts reading a node. It refuses a node that belongs to another client.
func (r *registration) node(a wire.Attr) error {
	n := name(a)
	if n == "" {
		return refuse(wire.InvalidRegistration, "a node has no iSCSI name")
	}
	if r.db.ownParts().names[n] {
		return refuse(wire.InvalidRegistration, "node %q is already registered: it is a target of this server", n)
	}
	if o := r.db.ofNode(n); o != nil && o.ID() != r.e.ID() {
		if !r.c.owns(o) {
			return refuse(wire.InvalidRegistration, "node %q is already registered by entity %q", n, o.ID())
		}
		r.db.without(o, o.node(n), -1)
	}
	i := r.e.node(n)
	g := given{kind: wire.Node}
	if i < 0 {
		i = len(r.e.Nodes)
		o := Object{wire.Str(wire.NodeName, n)}
		if x := r.db.reserved(func(m *Member) bool { return m.Node == n }); x != 0 {
			o = append(o, wire.Num(wire.NodeIndex, x))
		} else {
			g.index = r.db.index()
		}
		r.e.Nodes = append(r.e.Nodes, Part{Object: o})
	}
	r.e.Nodes[i].Gone = false
	r.kind, r.at, g.at, r.tag = wire.Node, i, i, nil
	r.given = append(r.given, g)
	return nil
}

// portal is like node for a portal. The portal's address was the preceding attribute.
func (r *registration) portal(port wire.Attr) error {
	ip := r.ip
	r.ip = wire.Attr{}
	if len(ip.Value) == 0 || len(port.Value) == 0 {
		return refuse(wire.Malformed, "a portal needs an address followed by a port")
	}
	if o, _, i := r.db.find([]wire.Attr{ip, port}); o != nil && o.ID() != r.e.ID() {
		if !r.c.owns(o) {
			return refuse(wire.InvalidRegistration, "portal %v port %d is already registered by entity %q",
				ip.Addr(), port.Num(), o.ID())
		}
		r.db.without(o, -1, i)
	}
	i := r.e.portal(ip, port)
	g := given{kind: wire.Portal}
	if i < 0 {
		i = len(r.e.Portals)
		o := Object{ip, port}
		if x := r.db.reserved(func(m *Member) bool { return m.IP == ip.Addr() && m.Port == port.Num() }); x != 0 {
			o = append(o, wire.Num(wire.PortalIndex, x))
		} else {
			g.index = r.db.index()
		}
		r.e.Portals = append(r.e.Portals, Part{Object: o})
	}
	r.e.Portals[i].Gone = false
	r.kind, r.at, g.at, r.tag = wire.Portal, i, i, nil
	r.given = append(r.given, g)
	return nil
}

// group takes an attribute of a portal group. Clients use two layouts. In the first, a tag follows
// a node or portal and applies to the portals or nodes after it. In the second, a node name is
// followed by any number of addresses with their ports, and then by the tag for all of them.
func (r *registration) group(a wire.Attr) error {
	last := len(r.groups) - 1
	needsPort := last >= 0 && r.groups[last].port.Tag == 0
	switch {
	case needsPort != (a.Tag == wire.GroupPort):
		return refuse(wire.Malformed, "each portal group address must be followed by one port")
	case needsPort:
		r.groups[last].port = a
	case a.Tag == wire.GroupTag && r.kind == wire.Group:
		for i := r.untagged; i <= last; i++ {
			r.groups[i].tag = a
		}
		r.current.tag, r.untagged = a, len(r.groups)
	case a.Tag == wire.GroupTag && (r.kind == wire.Node || r.kind == wire.Portal):
		r.tag = &a
	case a.Tag == wire.GroupNode && r.tag != nil && r.kind == wire.Portal:
		p := r.e.Portals[r.at].Object
		r.groups = append(r.groups, group{a, p.Get(wire.PortalIP), p.Get(wire.PortalPort), *r.tag})
	case a.Tag == wire.GroupIP && r.tag != nil && r.kind == wire.Node:
		r.groups = append(r.groups, group{node: r.e.Nodes[r.at].Object.Get(wire.NodeName), ip: a, tag: *r.tag})
	case a.Tag == wire.GroupNode:
		r.current, r.untagged = group{node: a, tag: wire.Num(wire.GroupTag, 1)}, len(r.groups)
		r.kind, r.tag = wire.Group, nil
	case a.Tag == wire.GroupIP && r.kind == wire.Group:
		r.groups = append(r.groups, group{node: r.current.node, ip: a, tag: r.current.tag})
	default:
		return refuse(wire.Malformed, "attribute %v does not follow a node, a portal or a portal group name", a)
	}
	return nil
}

// finish completes the entity and stores it in the database.
func (r *registration) finish(index uint32) error {
	if nodes, portals := len(r.e.Nodes), len(r.e.Portals); nodes > maxNodes || portals > maxPortals ||
		nodes*portals > maxLinks {
		return refuse(wire.Busy,
			"the entity has %d nodes and %d portals: the limits are %d nodes, %d portals and %d combinations",
			nodes, portals, maxNodes, maxPortals, maxLinks)
	}
	for _, g := range r.given {
		if g.index == 0 {
			continue
		}
		if g.kind == wire.Node {
			r.e.Nodes[g.at].Object = r.e.Nodes[g.at].Object.with(wire.Num(wire.NodeIndex, g.index))
			continue
		}
		o := r.e.Portals[g.at].Object
		if o.Get(wire.ESIPort).Num() != 0 && o.Get(wire.ESIInterval).Num() == 0 {
			o = o.with(wire.Num(wire.ESIInterval, r.db.MinESI))
		}
		r.e.Portals[g.at].Object = o.with(wire.Num(wire.PortalIndex, g.index))
	}
	r.link()

	o := &r.e.Object
	for _, a := range []wire.Attr{wire.Num(wire.EntityProtocol, wire.ProtocolISCSI), wire.Num(wire.Period, r.db.Period)} {
		if len(o.Get(a.Tag).Value) == 0 && a.Num() != 0 {
			*o = o.with(a)
		}
	}
	*o = o.with(wire.Time(wire.Timestamp, uint64(r.c.Now.Unix())))
	if index != 0 {
		*o = o.with(wire.Num(wire.EntityIndex, index))
	}
	for _, g := range r.given {
		if g.kind == wire.Node {
			r.made = append(r.made, r.e.Nodes[g.at].Object...)
		} else {
			r.made = append(r.made, r.e.Portals[g.at].Object...)
		}
	}
	if r.e = r.db.put(r.e); r.e == nil { // an entity needs at least one node or portal
		return refuse(wire.InvalidRegistration, "the entity has no node and no portal")
	}
	return nil
}

// link connects each node to each portal, with the portal group tag from the message or the default
// of 1.
func (r *registration) link() {
	known := map[[2]uint32]int{}
	for i, l := range r.e.Links {
		known[[2]uint32{l.Node, l.Portal}] = i
	}
	for _, n := range r.e.Nodes {
		for _, p := range r.e.Portals {
			k := [2]uint32{n.Object.Get(wire.NodeIndex).Num(), p.Object.Get(wire.PortalIndex).Num()}
			i, ok := known[k]
			if !ok {
				i = len(r.e.Links)
				r.e.Links = append(r.e.Links, Link{Node: k[0], Portal: k[1], Tag: 1, Index: r.db.index()})
			}
			for _, g := range r.groups {
				if g.is(n.Object, p.Object) {
					r.e.Links[i].Tag, r.e.Links[i].None = g.tag.Num(), len(g.tag.Value) == 0
				}
			}
		}
	}
}

func (g *group) is(node, portal Object) bool {
	return name(g.node) == node.Get(wire.NodeName).Str() && g.ip.Addr() == portal.Get(wire.PortalIP).Addr() &&
		g.port.Num() == portal.Get(wire.PortalPort).Num()
}

// same reports whether two records of an entity are equal apart from their timestamps.
func same(a, b *Entity) bool {
	x, y := *a, *b
	x.Object, y.Object = a.Object.with(wire.Ask(wire.Timestamp)), b.Object.with(wire.Ask(wire.Timestamp))
	return reflect.DeepEqual(&x, &y)
}

// answer returns the attributes of the response, which list what was registered.
func (r *registration) answer(key []wire.Attr, fresh bool) []wire.Attr {
	id := r.e.Object.Get(wire.EntityID)
	if len(key) == 0 || len(key[0].Value) == 0 {
		key = []wire.Attr{id}
	}
	out := append(slices.Clone(key), wire.Ask(wire.Delimiter))
	if fresh || r.named {
		out = append(out, r.e.Object...)
	}
	return append(out, r.made...)
}

// deregister implements DevDereg (section 5.6.5.4). Deregistering an object that does not exist is
// not an error.
func (db *DB) deregister(c *caller) ([]wire.Attr, error) {
	before, attrs := c.Message.Parts()
	attrs = append(slices.Clone(before), attrs...) // the delimiter is optional here
	for len(attrs) > 0 {
		n := 1
		if attrs[0].Tag == wire.PortalIP && len(attrs) > 1 {
			n = 2
		}
		key := attrs[:n]
		attrs = attrs[n:]

		var e *Entity
		node, portal := -1, -1
		switch key[0].Tag {
		case wire.EntityID:
			e = db.Entities[strings.ToLower(key[0].Str())]
		case wire.NodeName, wire.NodeIndex, wire.PortalIP, wire.PortalIndex:
			// A client may withdraw its own part of a conflict.
			e, node, portal = db.findFunc(key, func(e *Entity, p Part) bool { return db.conflicts(e, p) && c.owns(e) })
			if e == nil {
				e, node, portal = db.find(key)
			}
		default:
			continue // Windows also sends the object's other attributes
		}
		switch {
		case e == nil:
		case !c.owns(e):
			return nil, wire.Unauthorized
		case node < 0 && portal < 0:
			delete(db.Entities, strings.ToLower(e.ID()))
		default:
			db.without(e, node, portal)
		}
	}
	return nil, nil
}

// listen implements SCNReg and SCNDereg, which set the changes that a node is notified of.
func (db *DB) listen(c *caller) ([]wire.Attr, error) {
	key, attrs := c.Message.Parts()
	e, node, _ := db.find(key)
	var bits wire.Attr
	var heard bool
	if e != nil {
		_, heard = e.scnAddress()
	}
	if c.Message.Function == wire.SCNReg {
		i := slices.IndexFunc(attrs, func(a wire.Attr) bool { return a.Tag == wire.NodeSCNs })
		if i < 0 {
			return nil, wire.SCNRejected
		}
		bits = attrs[i]
	}
	switch {
	case e == nil && c.Message.Function == wire.SCNDereg:
		return nil, nil
	case e == nil || node < 0:
		return nil, wire.SCNRejected
	case !c.owns(e):
		return nil, wire.Unauthorized
	case bits.Num()&wire.Management != 0 && !c.may:
		return nil, wire.SCNRejected
	case bits.Num() != 0 && !heard:
		return nil, wire.SCNRejected
	}
	x := e.clone()
	x.Nodes[node].Object = x.Nodes[node].Object.with(wire.Attr{Tag: wire.NodeSCNs, Value: bits.Value})
	db.Entities[strings.ToLower(e.ID())] = x
	return nil, nil
}
