package isns

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// This file decides which nodes can discover each other. A node that is in a domain discovers only
// the nodes that share a domain with it. A node that is in no domain discovers the registrations of
// other clients, and those of the server's own targets that it may log in to. Nodes of the same
// entity always discover each other.

// These limit the domains that operators can create, because domains are stored in the Raft log.
const (
	maxDomains = 1024
	maxMembers = 1024
)

// active reports whether a domain is in effect, because it is in an enabled set or in no set at
// all.
func (db *DB) active(id uint32) bool {
	in := false
	for _, s := range db.Sets {
		if slices.Contains(s.Domains, id) {
			if s.On {
				return true
			}
			in = true
		}
	}
	return !in
}

// zone returns the active domains of the named node.
func (db *DB) zone(node string) []uint32 {
	if db.zones == nil {
		db.zones = map[string][]uint32{}
		for _, id := range slices.Sorted(maps.Keys(db.Domains)) {
			if !db.active(id) {
				continue
			}
			for _, m := range db.Domains[id].Members {
				if m.Node != "" {
					db.zones[m.Node] = append(db.zones[m.Node], id)
				}
			}
		}
	}
	return db.zones[node]
}

// Prepare fills the lazily computed caches, so that concurrent calls can share db.
func (db *DB) Prepare() *DB {
	db.zone("")
	db.ownParts()
	return db
}

// shared returns the active domains that contain both nodes.
func (db *DB) shared(a, b string) (out []uint32) {
	for _, id := range db.zone(a) {
		if slices.Contains(db.zone(b), id) {
			out = append(out, id)
		}
	}
	return out
}

// sees reports whether the caller may discover a node of an entity.
func (db *DB) sees(c *caller, e *Entity, node Object) bool {
	n := node.Get(wire.NodeName).Str()
	switch {
	case c.may, n == c.name, !e.Own() && c.owns(e):
		return true
	case len(db.zone(c.name)) > 0 || len(db.zone(n)) > 0:
		return len(db.shared(c.name, n)) > 0
	case e.Own():
		return db.Allows == nil || db.Allows(n, c.name, c.From)
	}
	return !db.Hidden
}

// seesPortal reports whether the caller may discover a portal of a node that it can discover. A
// domain that lists portals of an entity hides that entity's other portals.
func (db *DB) seesPortal(c *caller, e *Entity, node, portal Object) bool {
	if c.may {
		return true
	}
	shared := db.shared(c.name, node.Get(wire.NodeName).Str())
	if len(shared) == 0 {
		return true
	}
	for _, id := range shared {
		named := false
		for _, m := range db.Domains[id].Members {
			if !m.IP.IsValid() || e.portal(wire.Addr(wire.PortalIP, m.IP), wire.Num(wire.PortalPort, m.Port)) < 0 {
				continue
			}
			named = true
			if m.IP == portal.Get(wire.PortalIP).Addr() && m.Port == portal.Get(wire.PortalPort).Num() {
				return true
			}
		}
		if !named {
			return true
		}
	}
	return false
}

// reserved returns the index that a domain has reserved for a matching member, or 0.
func (db *DB) reserved(is func(*Member) bool) uint32 {
	for _, d := range db.Domains {
		for _, m := range d.Members {
			if is(&m) {
				return m.Index
			}
		}
	}
	return 0
}

// object returns the domain as a list of attributes.
func (d *Domain) object() Object {
	o := Object{wire.Num(wire.DomainID, d.ID), wire.Str(wire.DomainName, d.Name), wire.Num(wire.DomainFeatures, d.Features)}
	for _, m := range d.Members {
		if m.Node != "" {
			o = append(o, wire.Num(wire.MemberIndex, m.Index), wire.Str(wire.MemberName, m.Node))
		} else {
			o = append(o, wire.Num(wire.MemberPortal, m.Index), wire.Addr(wire.MemberIP, m.IP),
				wire.Num(wire.MemberPort, m.Port))
		}
	}
	return o
}

func (s *Set) object() Object {
	status := uint32(0)
	if s.On {
		status = 1
	}
	o := Object{wire.Num(wire.SetID, s.ID), wire.Str(wire.SetName, s.Name), wire.Num(wire.SetStatus, status)}
	for _, d := range s.Domains {
		o = append(o, wire.Num(wire.DomainID, d))
	}
	return o
}

// members returns the domain members that attrs name. A member that is given by index is resolved
// only if it is registered.
func (db *DB) members(attrs []wire.Attr) (out []Member, err error) {
	var ip netip.Addr
	for _, a := range attrs {
		switch a.Tag {
		case wire.MemberName:
			n := name(a)
			if n == "" {
				return nil, wire.InvalidRegistration
			}
			m := Member{Node: n, Index: db.reserved(func(m *Member) bool { return m.Node == n })}
			if e := db.ofNode(n); e != nil {
				m.Index = e.Nodes[e.node(n)].Object.Get(wire.NodeIndex).Num()
			}
			out = append(out, m)
		case wire.MemberIP:
			ip = a.Addr()
		case wire.MemberPort:
			if !ip.IsValid() {
				return nil, wire.Malformed
			}
			m := Member{IP: ip, Port: a.Num()}
			m.Index = db.reserved(func(x *Member) bool { return x.IP == m.IP && x.Port == m.Port })
			if e, _, i := db.find([]wire.Attr{wire.Addr(wire.PortalIP, ip), wire.Num(wire.PortalPort, m.Port)}); e != nil {
				m.Index = e.Portals[i].Object.Get(wire.PortalIndex).Num()
			}
			out, ip = append(out, m), netip.Addr{}
		case wire.MemberIndex, wire.MemberPortal:
			key := wire.Num(wire.NodeIndex, a.Num())
			if a.Tag == wire.MemberPortal {
				key.Tag = wire.PortalIndex
			}
			m := Member{Index: a.Num()}
			if e, node, portal := db.find([]wire.Attr{key}); e != nil && node >= 0 {
				m.Node = e.Nodes[node].Object.Get(wire.NodeName).Str()
			} else if e != nil {
				m.IP, m.Port = e.Portals[portal].Object.Get(wire.PortalIP).Addr(),
					e.Portals[portal].Object.Get(wire.PortalPort).Num()
			}
			out = append(out, m)
		}
	}
	return out, nil
}

func (m *Member) is(x Member) bool { return m.Node == x.Node && m.IP == x.IP && m.Port == x.Port }

// numbered returns the ID of the domain or set that a message refers to, and whether it exists. A
// message without a key refers to a new domain or set, whose ID may be given in the attributes.
func numbered[T any](c *caller, tag wire.Tag, all map[uint32]T) (id uint32, attrs []wire.Attr, there bool, err error) {
	key, attrs := c.Message.Parts()
	if !c.may {
		return 0, nil, false, wire.Unauthorized
	}
	if len(key) > 0 && len(key[0].Value) > 0 {
		if id = key[0].Num(); key[0].Tag != tag || id == 0 {
			return 0, nil, false, wire.InvalidRegistration
		}
		_, there = all[id]
		return id, attrs, there, nil
	}
	if i := slices.IndexFunc(attrs, func(a wire.Attr) bool { return a.Tag == tag }); i >= 0 {
		id = attrs[i].Num()
	}
	if _, taken := all[id]; taken {
		return 0, nil, false, wire.InvalidRegistration
	}
	for id == 0 {
		for id = 1; ; id++ {
			if _, taken := all[id]; !taken {
				break
			}
		}
	}
	return id, attrs, false, nil
}

// domain implements DDReg (section 5.6.5.9).
func (db *DB) domain(c *caller) ([]wire.Attr, error) {
	key, _ := c.Message.Parts()
	id, attrs, there, err := numbered(c, wire.DomainID, db.Domains)
	if err != nil {
		return nil, err
	}
	if !there && len(key) > 0 && len(key[0].Value) > 0 || !there && len(db.Domains) >= maxDomains {
		return nil, wire.InvalidRegistration
	}
	d := Domain{ID: id, Name: fmt.Sprintf("isns.dd%d", id)}
	if there {
		d = *db.Domains[id]
	} else {
		db.index() // a new domain consumes an index, like its members
	}
	for _, a := range attrs {
		switch {
		case a.Tag == wire.DomainName && len(a.Value) > 0:
			d.Name = a.Str()
		case a.Tag == wire.DomainFeatures:
			d.Features = a.Num()
		}
	}
	for _, x := range db.Domains {
		if x.ID != id && strings.EqualFold(x.Name, d.Name) {
			return nil, wire.InvalidRegistration
		}
	}
	more, err := db.members(attrs)
	if err != nil {
		return nil, err
	}
	d.Members = slices.Clone(d.Members)
	for _, m := range more {
		if m.Node == "" && !m.IP.IsValid() {
			return nil, wire.InvalidRegistration
		}
		if slices.ContainsFunc(d.Members, m.is) {
			continue
		}
		if m.Index == 0 {
			m.Index = db.index()
		}
		d.Members = append(d.Members, m)
	}
	if len(d.Members) > maxMembers {
		return nil, wire.Busy
	}
	db.Domains[id] = &d
	return append(append(slices.Clone(key), wire.Ask(wire.Delimiter)), d.object()...), nil
}

// domainGone implements DDDereg. It removes the named members, or the whole domain if none are
// named.
func (db *DB) domainGone(c *caller) ([]wire.Attr, error) {
	id, attrs, there, err := numbered(c, wire.DomainID, db.Domains)
	if err != nil || !there {
		return nil, err
	}
	if len(attrs) == 0 {
		delete(db.Domains, id)
		for k, s := range db.Sets {
			if i := slices.Index(s.Domains, id); i >= 0 {
				x := *s
				x.Domains = slices.Delete(slices.Clone(s.Domains), i, i+1)
				db.Sets[k] = &x
			}
		}
		return nil, nil
	}
	less, err := db.members(attrs)
	if err != nil {
		return nil, err
	}
	d := *db.Domains[id]
	d.Members = slices.DeleteFunc(slices.Clone(d.Members), func(m Member) bool {
		return slices.ContainsFunc(less, func(x Member) bool {
			return m.is(x) || x.Node == "" && !x.IP.IsValid() && x.Index == m.Index
		})
	})
	db.Domains[id] = &d
	return nil, nil
}

// set implements DDSReg (section 5.6.5.11). It creates any named domain that does not exist.
func (db *DB) set(c *caller) ([]wire.Attr, error) {
	key, _ := c.Message.Parts()
	id, attrs, there, err := numbered(c, wire.SetID, db.Sets)
	if err != nil {
		return nil, err
	}
	if !there && len(key) > 0 && len(key[0].Value) > 0 || !there && len(db.Sets) >= maxDomains {
		return nil, wire.InvalidRegistration
	}
	s := Set{ID: id, Name: fmt.Sprintf("isns.dds%d", id)}
	if there {
		s = *db.Sets[id]
	}
	s.Domains = slices.Clone(s.Domains)
	for _, a := range attrs {
		switch {
		case a.Tag == wire.SetName && len(a.Value) > 0:
			s.Name = a.Str()
		case a.Tag == wire.SetStatus:
			s.On = a.Num()&1 != 0
		case a.Tag == wire.DomainID && a.Num() != 0 && !slices.Contains(s.Domains, a.Num()):
			if d := a.Num(); db.Domains[d] == nil {
				if len(db.Domains) >= maxDomains {
					return nil, wire.InvalidRegistration
				}
				db.Domains[d] = &Domain{ID: d, Name: fmt.Sprintf("isns.dd%d", d)}
			}
			s.Domains = append(s.Domains, a.Num())
		}
	}
	for _, x := range db.Sets {
		if x.ID != id && strings.EqualFold(x.Name, s.Name) {
			return nil, wire.InvalidRegistration
		}
	}
	db.Sets[id] = &s
	return append(append(slices.Clone(key), wire.Ask(wire.Delimiter)), s.object()...), nil
}

// setGone implements DDSDereg. It removes the named domains from the set, or deletes the set if
// none are named.
func (db *DB) setGone(c *caller) ([]wire.Attr, error) {
	id, attrs, there, err := numbered(c, wire.SetID, db.Sets)
	if err != nil || !there {
		return nil, err
	}
	if len(attrs) == 0 {
		delete(db.Sets, id)
		return nil, nil
	}
	s := *db.Sets[id]
	s.Domains = slices.DeleteFunc(slices.Clone(s.Domains), func(d uint32) bool {
		return slices.ContainsFunc(attrs, func(a wire.Attr) bool { return a.Tag == wire.DomainID && a.Num() == d })
	})
	db.Sets[id] = &s
	return nil, nil
}
