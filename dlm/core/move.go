package core

import "github.com/blockhouse-san/blockhouse/internal/assert/mutation"

// A resource migrates to the node that uses it. Its first master is the node that requested it
// first. When the resource has no locks and a single other node keeps requesting it, that node
// becomes the master:
//
//	old master → directory → new master    MsgMove, with the value block
//	old master → requester                 elsewhere, so that it queries the directory
//
// The directory learns of the move first, and only from the old master, so two nodes never each
// consider the other to be the master. If a membership change loses the message, the resource is
// left with no locks and no master.

// patience is the number of consecutive requests from one node after which a resource migrates to
// that node. With a lower value, the resource would bounce between two nodes that take turns.
const patience = 8

// only is set in the State of a MsgRequest if the sender has no other lock on the resource.
const only = silent

// shouldMove reports whether a resource should migrate to the node that sent the request m. A
// resource does not migrate while a directory lookup is in progress, because the late reply would
// still name this node as the master.
func (s *Space) shouldMove(r *resource, m Message) bool {
	if !r.empty() || r.state&asking != 0 || m.Again || lockState(m.State)&only == 0 {
		r.uses = 0
		return false
	}
	if r.user != uint8(m.From) {
		r.user, r.uses = uint8(m.From), 0
	}
	r.uses++
	return int(r.uses) > s.patience
}

// move transfers a resource that has no locks to another master.
func (s *Space) move(ri uint32, r *resource, to uint32) {
	m := Message{Type: MsgMove, Node: to, Token: s.count, Seq: r.seq, Name: s.copyBytes(s.name(r))}
	if r.value != 0 {
		m.Value = s.copyBytes(s.blocks.bytes(r.value, s.valueLen))
	}
	if r.state&valueDoubtful != 0 {
		m.Marks = ValNotValid
	}
	if !mutation.Off(mutation.LockHandsOver) {
		s.blocks.drop(r.value, s.valueLen)
		r.master, r.born, r.value, r.seq, r.uses = 0, 0, 0, 0, 0
		r.state &^= valueDoubtful
		s.markIdle(ri, r)
	}

	if m.To = s.directory(r.hash); m.To == s.node {
		m.To, r.dir = to, to
		s.given = max(s.given, s.count)
	}
	s.send(m)
}

// handleMove handles a MsgMove on the directory node, on the new master, or on a node that is both.
func (s *Space) handleMove(m Message) {
	ri := s.resource(m.Name)
	r := s.resources.at(ri)
	if s.directory(r.hash) == s.node {
		r.dir, s.given = m.Node, max(s.given, m.Token)
		if m.Node != s.node {
			m.To = m.Node
			m.Name, m.Value = s.copyBytes(m.Name), s.copyBytes(m.Value)
			s.send(m)
			return
		}
	}

	r.master, r.seq = s.node, m.Seq
	s.count = max(s.count, m.Token)
	if len(m.Value) > 0 {
		s.store(r, m.Value)
	}
	if m.Marks&ValNotValid != 0 {
		r.state |= valueDoubtful
	}
	s.routeWaiting(ri, r)
}
