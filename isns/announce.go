package isns

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// Announcement returns the message that registers e, one of the server's own entities, with another
// server. The message replaces any previous registration. Announcement returns nil if e has no
// portal, or no node to use as the message's source.
func (e *Entity) Announcement(id string) *wire.Message {
	if len(e.Nodes) == 0 || len(e.Portals) == 0 {
		return nil
	}
	key := wire.Str(wire.EntityID, id)
	attrs := []wire.Attr{e.Nodes[0].Object.Get(wire.NodeName), key, wire.Ask(wire.Delimiter), key,
		wire.Num(wire.EntityProtocol, wire.ProtocolISCSI)}
	for _, p := range e.Portals {
		attrs = append(attrs, p.Object.Get(wire.PortalIP), p.Object.Get(wire.PortalPort))
	}
	for _, n := range e.Nodes {
		for _, t := range []wire.Tag{wire.NodeName, wire.NodeType, wire.NodeAlias} {
			if a := n.Object.Get(t); len(a.Value) > 0 {
				attrs = append(attrs, a)
			}
		}
		// Each portal group tag precedes the portals that it applies to. Portals with an empty tag
		// do not lead to the node.
		tags := map[uint32][]Object{}
		var none []Object
		for _, p := range e.Portals {
			if t, ok := e.Reach(n.Object, p.Object); ok {
				tags[t] = append(tags[t], p.Object)
			} else {
				none = append(none, p.Object)
			}
		}
		list := func(tag wire.Attr, portals []Object) {
			attrs = append(attrs, tag)
			for _, p := range portals {
				attrs = append(attrs, wire.Attr{Tag: wire.GroupIP, Value: p.Get(wire.PortalIP).Value},
					wire.Attr{Tag: wire.GroupPort, Value: p.Get(wire.PortalPort).Value})
			}
		}
		var sorted []uint32
		for t := range tags {
			sorted = append(sorted, t)
		}
		slices.Sort(sorted)
		for _, t := range sorted {
			list(wire.Num(wire.GroupTag, t), tags[t])
		}
		if len(none) > 0 {
			list(wire.Ask(wire.GroupTag), none)
		}
	}
	return &wire.Message{Function: wire.DevAttrReg, Replace: true, Attrs: attrs}
}

// Withdrawal returns the message that deregisters the entity that source announced.
func Withdrawal(source, id string) *wire.Message {
	return &wire.Message{Function: wire.DevDereg, Attrs: []wire.Attr{wire.Str(wire.NodeName, source),
		wire.Ask(wire.Delimiter), wire.Str(wire.EntityID, id)}}
}
