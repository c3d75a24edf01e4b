package isns

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// requestedAttrs lists the attributes that a query requests for one kind of object. An empty list
// requests all attributes.
type requestedAttrs struct {
	kind wire.Kind
	tags []wire.Tag
}

// groupRequestedAttrs groups the requested attributes of a message by kind of object, in message
// order.
func groupRequestedAttrs(attrs []wire.Attr) (out []requestedAttrs) {
	for _, a := range attrs {
		s, ok := a.Tag.Spec()
		if !ok {
			continue
		}
		i := slices.IndexFunc(out, func(w requestedAttrs) bool { return w.kind == s.Of })
		if i < 0 {
			i = len(out)
			out = append(out, requestedAttrs{kind: s.Of})
		}
		out[i].tags = append(out[i].tags, a.Tag)
	}
	return out
}

// pick appends the requested attributes of o to out.
func (w *requestedAttrs) pick(out []wire.Attr, o Object) []wire.Attr {
	switch {
	case len(w.tags) == 0:
		return append(out, o...)
	case w.kind == wire.Domain || w.kind == wire.Set: // member attributes can repeat
		for _, a := range o {
			if slices.Contains(w.tags, a.Tag) {
				out = append(out, a)
			}
		}
		return out
	}
	for _, t := range w.tags {
		if a := o.Get(t); len(a.Value) > 0 {
			out = append(out, a)
		}
	}
	return out
}

// matches reports whether an object has all attributes of a key. A key attribute without a value
// matches anything.
func (o Object) matches(key []wire.Attr) bool {
	for _, k := range key {
		if len(k.Value) == 0 {
			continue
		}
		if !slices.ContainsFunc(o, func(a wire.Attr) bool { return a.Tag == k.Tag && alike(a, k) }) {
			return false
		}
	}
	return true
}

func alike(a, k wire.Attr) bool {
	s, _ := k.Tag.Spec()
	switch {
	case k.Tag == wire.NodeType:
		return a.Num()&k.Num() != 0
	case s.Form == wire.Text:
		return strings.EqualFold(a.Str(), k.Str())
	case s.Form == wire.Address:
		return a.Addr() == k.Addr()
	}
	return bytes.Equal(a.Value, k.Value)
}

// kindOf returns the kind of object that a key refers to.
func kindOf(key []wire.Attr) (wire.Kind, error) {
	kind := wire.Entity
	for i, a := range key {
		s, ok := a.Tag.Spec()
		if !ok {
			return 0, wire.NotImplemented
		}
		if i > 0 && s.Of != kind {
			return 0, wire.InvalidQuery
		}
		kind = s.Of
	}
	return kind, nil
}

// match is a matching object together with its related objects.
type match struct {
	e              *Entity
	nodes, portals []Object
	domains        []*Domain
	sets           []*Set
}

// forEachMatch calls yield for every object of a kind that matches key and is visible to the
// caller.
func (db *DB) forEachMatch(c *caller, kind wire.Kind, key []wire.Attr, yield func(Object, match)) {
	switch kind {
	case wire.Domain:
		for _, id := range slices.Sorted(maps.Keys(db.Domains)) {
			if d := db.Domains[id]; db.member(c, d) && d.object().matches(key) {
				yield(d.object(), match{domains: []*Domain{d}})
			}
		}
		return
	case wire.Set:
		for _, id := range slices.Sorted(maps.Keys(db.Sets)) {
			if s := db.Sets[id]; c.may && s.object().matches(key) {
				yield(s.object(), match{sets: []*Set{s}})
			}
		}
		return
	}

	for _, e := range db.List() {
		mine := c.may || c.owns(e)
		var nodes []Object
		for _, n := range e.Nodes {
			if db.listed(e, n) && db.sees(c, e, n.Object) && (kind != wire.Node || n.Object.matches(key)) {
				nodes = append(nodes, n.Object)
			}
		}
		if len(nodes) == 0 && !mine || kind == wire.Entity && !e.Object.matches(key) {
			continue
		}

		// Collect each portal with the nodes that are reachable through it.
		var portals []Object
		behind := map[int][]Object{}
		by := map[int][]Object{} // the portals of each node
		for _, p := range e.Portals {
			if !db.listed(e, p) || kind == wire.Portal && !p.Object.matches(key) {
				continue
			}
			at := len(portals)
			for i, n := range nodes {
				if e.group(n, p.Object) != nil && db.seesPortal(c, e, n, p.Object) {
					behind[at], by[i] = append(behind[at], n), append(by[i], p.Object)
				}
			}
			if len(behind[at]) > 0 || mine {
				portals = append(portals, p.Object)
			}
		}
		switch kind {
		case wire.Entity:
			yield(e.Object, match{e: e, nodes: nodes, portals: portals})
		case wire.Node:
			for i, n := range nodes {
				yield(n, match{e: e, nodes: []Object{n}, portals: by[i]})
			}
		case wire.Portal:
			for i, p := range portals {
				yield(p, match{e: e, nodes: behind[i], portals: []Object{p}})
			}
		case wire.Group:
			for i, n := range nodes {
				for _, p := range by[i] {
					if g := e.group(n, p); g.matches(key) {
						yield(g, match{e: e, nodes: []Object{n}, portals: []Object{p}})
					}
				}
			}
		}
	}
}

// member reports whether the caller may see a domain and its members. An inactive domain is visible
// only to privileged callers.
func (db *DB) member(c *caller, d *Domain) bool {
	return c.may || slices.Contains(db.zone(c.name), d.ID)
}

// named lists the attributes whose value identifies a single object. A query for such an object
// fails with NoSuchEntry if the object does not exist, whereas any other search returns an empty
// result.
var named = []wire.Tag{wire.EntityID, wire.EntityIndex, wire.PortalPort, wire.PortalIndex, wire.NodeName,
	wire.NodeIndex, wire.GroupIndex,
	wire.DomainID, wire.SetID}

// query implements DevAttrQry (section 5.6.5.2).
func (db *DB) query(c *caller) ([]wire.Attr, error) {
	key, attrs := c.Message.Parts()
	kind, err := kindOf(key)
	if err != nil {
		return nil, err
	}
	want := groupRequestedAttrs(attrs)
	if len(want) == 0 {
		want = []requestedAttrs{{kind: wire.Entity}, {kind: wire.Node}, {kind: wire.Portal}, {kind: wire.Group}}
		if kind == wire.Domain || kind == wire.Set {
			want = []requestedAttrs{{kind: kind}}
		}
	}
	out := append(slices.Clone(key), wire.Ask(wire.Delimiter))
	n := 0
	db.forEachMatch(c, kind, key, func(_ Object, f match) {
		n++
		for _, w := range want {
			out = db.add(out, c, &w, &f)
		}
	})
	if n == 0 && slices.ContainsFunc(key, func(a wire.Attr) bool {
		return len(a.Value) > 0 && slices.Contains(named, a.Tag)
	}) {
		return nil, wire.NoSuchEntry
	}
	return out, nil
}

// add appends the attributes that w requests from a matching object and its related objects.
func (db *DB) add(out []wire.Attr, c *caller, w *requestedAttrs, f *match) []wire.Attr {
	switch {
	case w.kind == wire.Entity && f.e != nil:
		out = w.pick(out, f.e.Object)
	case w.kind == wire.Node:
		for _, n := range f.nodes {
			out = w.pick(out, n)
		}
	case w.kind == wire.Portal:
		for _, p := range f.portals {
			out = w.pick(out, p)
		}
	case w.kind == wire.Group:
		for _, n := range f.nodes {
			for _, p := range f.portals {
				if g := f.e.group(n, p); g != nil && db.seesPortal(c, f.e, n, p) {
					out = w.pick(out, g)
				}
			}
		}
	case w.kind == wire.Domain:
		for _, d := range f.domains {
			out = w.pick(out, d.object())
		}
		for _, n := range f.nodes {
			for _, id := range db.zone(n.Get(wire.NodeName).Str()) {
				if d := db.Domains[id]; db.member(c, d) {
					out = w.pick(out, d.object())
				}
			}
		}
	case w.kind == wire.Set:
		for _, s := range f.sets {
			out = w.pick(out, s.object())
		}
	}
	return out
}

// next implements DevGetNext (section 5.6.5.3). Objects are ordered by the key that the caller
// uses.
func (db *DB) next(c *caller) ([]wire.Attr, error) {
	key, attrs := c.Message.Parts()
	if len(key) == 0 {
		return nil, wire.InvalidQuery
	}
	kind, err := kindOf(key)
	if err != nil {
		return nil, err
	}
	var scope, ask []wire.Attr
	for _, a := range attrs {
		if s, ok := a.Tag.Spec(); ok && s.Of != kind {
			return nil, wire.InvalidQuery
		}
		if len(a.Value) > 0 {
			scope = append(scope, a)
		} else {
			ask = append(ask, a)
		}
	}
	keyOf := func(o Object) (out []wire.Attr) {
		for _, k := range key {
			out = append(out, o.Get(k.Tag))
		}
		return out
	}
	compare := func(a, b []wire.Attr) int {
		return slices.CompareFunc(a, b, func(x, y wire.Attr) int { return bytes.Compare(x.Value, y.Value) })
	}
	var best Object
	db.forEachMatch(c, kind, scope, func(o Object, _ match) {
		if k := keyOf(o); (len(key[0].Value) == 0 || compare(k, key) > 0) && (best == nil || compare(k, keyOf(best)) < 0) {
			best = o
		}
	})
	if best == nil {
		return nil, wire.NoSuchEntry
	}
	w := requestedAttrs{kind: kind}
	for _, a := range ask {
		w.tags = append(w.tags, a.Tag)
	}
	return w.pick(append(keyOf(best), wire.Ask(wire.Delimiter)), best), nil
}
