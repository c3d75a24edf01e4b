package core

import (
	"errors"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// ErrDisagree means that a message contradicts the local state, so the nodes disagree about a lock.
// Only a new generation repairs that.
var ErrDisagree = errors.New("two nodes have inconsistent state for a lock")

// route routes an operation to the master of its resource.
func (s *Space) route(i uint32, l *lock) {
	r := s.resources.at(l.res)
	switch {
	case s.stage != running: // the operation is resumed after Start
	case r.master == s.node:
		s.perform(r, i, l)
	case r.master == 0:
		s.findMaster(l.res, r)
	default:
		s.forward(r, i, l)
	}
}

// perform executes an operation on a resource that this node masters.
func (s *Space) perform(r *resource, i uint32, l *lock) {
	// An unlock was requested while the operation waited for a master. No other node knows of the
	// operation, so the unlock replaces it.
	if l.state&ending != 0 {
		l.doing = unlocks
		l.flags &^= ValBlk
	}
	if l.doing == unlocks {
		s.unlock(r, i, l)
		return
	}
	if l.state&cancelling != 0 && l.granted != l.requested { // if equal, it was granted; see reduce
		if valueMoves[l.granted+1][l.requested] == writes {
			l.state &^= current // the lock's value block was never written to the resource
		}
		l.requested = None
		s.complete(i, l, Cancelled)
		if l.granted == None {
			s.free(r, i, l)
		}
		return
	}

	if l.doing == asks {
		r.uses = 0
		s.pull(r, l)
		s.request(r, i, l)
	} else {
		s.convert(r, i, l)
	}
}

// forward sends an operation to the master.
func (s *Space) forward(r *resource, i uint32, l *lock) {
	m := Message{
		To: r.master, Lock: l.remote, Own: s.id(i, l), Op: l.op, Client: l.client,
		Flags: l.flags, Mode: l.requested, State: uint8(l.state & notify), Value: s.copyValueBlock(l),
		Begin: l.part.begin, End: l.part.end,
		Again: l.state&doubted != 0,
	}
	if l.doing == asks || m.Again {
		m.Name = s.copyBytes(s.name(r))
	}
	switch l.doing {
	case asks:
		m.Type, m.Lock = MsgRequest, 0
		if q := r.queues[3]; !r.known() && q.head == i && q.tail == i {
			m.State |= uint8(only)
		}
	case converts:
		m.Type = MsgConvert
	default:
		m.Type = MsgUnlock
		if l.granted < PW { // even if it was upgraded meanwhile, the client has written no value
			m.Flags &^= ValBlk
			m.Value = nil
		}
	}
	l.state |= sent
	s.send(m)
}

// directory returns the directory node for a name hash.
func (s *Space) directory(hash uint32) uint32 {
	return s.members[int(hash>>16)%len(s.members)].ID
}

// findMaster looks up the master in the directory. If the resource has no master, the directory
// assigns this node.
func (s *Space) findMaster(ri uint32, r *resource) {
	if r.state&asking != 0 {
		return
	}
	r.state |= asking
	d := s.directory(r.hash)
	if d != s.node {
		s.send(Message{Type: MsgLookup, To: d, Name: s.copyBytes(s.name(r))})
		return
	}
	if r.dir == 0 {
		r.dir = s.node
	}
	s.applyLookup(ri, r, r.dir, s.given)
}

// handleLookup handles a MsgLookup.
func (s *Space) handleLookup(m Message) {
	r := s.resources.at(s.resource(m.Name))
	if r.dir == 0 {
		r.dir = m.From
	}
	s.send(Message{Type: MsgLookupReply, To: m.From, Node: r.dir, Token: s.given, Name: s.copyBytes(m.Name)})
}

// applyLookup applies the result of a directory lookup.
func (s *Space) applyLookup(ri uint32, r *resource, master uint32, given uint64) {
	r.state &^= asking
	if s.stage != running {
		s.restate(ri, r, master)
		return
	}
	if !r.known() || r.master == 0 { // a reply from a master takes precedence over the lookup result
		r.master = master
	}
	if r.master == s.node && !mutation.Off(mutation.LockTokensRise) {
		s.count = max(s.count, given)
	}
	s.routeWaiting(ri, r)
}

// routeWaiting routes the requests that were waiting for the master to become known.
func (s *Space) routeWaiting(ri uint32, r *resource) {
	for i := r.queues[3].head; i != 0; {
		l := s.locks.at(i)
		next := l.next
		if l.state&sent == 0 {
			s.route(i, l)
		}
		i = next
	}
	s.markIdle(ri, r)
}

// releaseMastership notifies the directory that this node no longer masters an unused resource.
func (s *Space) releaseMastership(r *resource) {
	if r.master != s.node {
		return
	}
	if d := s.directory(r.hash); d != s.node {
		s.send(Message{Type: MsgRemove, To: d, Token: s.count, Name: s.copyBytes(s.name(r))})
		return
	}
	s.given = max(s.given, s.count)
}

// handleRemove handles a MsgRemove.
func (s *Space) handleRemove(m Message) {
	s.given = max(s.given, m.Token)
	ri := s.lookup(m.Name, Hash(m.Name))
	if ri == 0 {
		return
	}
	if r := s.resources.at(ri); r.dir == m.From {
		r.dir = 0
		s.markIdle(ri, r)
	}
}

// reply sends the status of an operation to the node that owns the lock.
func (s *Space) reply(i uint32, l *lock, st Status) {
	m := Message{
		Type: MsgReply, To: l.peer, Lock: l.remote, Own: s.id(i, l), Op: l.op, Status: st, Mode: l.granted,
		State: uint8(l.state & current), Marks: l.marks, Token: l.token, Place: l.place, Seq: l.seq,
		Later: st == queued || st == Unlocked && s.replyPending(l),
	}
	if st == Granted {
		m.Value = s.copyValueBlock(l)
	}
	s.send(m)
}

// handleOperation executes another node's operation on the master.
func (s *Space) handleOperation(m Message) error {
	if m.Type == MsgRequest {
		s.handleRequest(m)
		return nil
	}

	i, l := s.find(m.Lock)
	if l == nil && m.Again {
		// The request was resent, so the lock's ID on the master may differ from the ID that its
		// owner knows.
		if ri := s.lookup(m.Name, Hash(m.Name)); ri != 0 {
			i, l = s.copyOf(s.resources.at(ri), m)
		}
	}
	if l == nil || l.peer != m.From {
		if m.Type == MsgConvert {
			return ErrDisagree
		}
		if m.Type == MsgUnlock { // already unlocked before a recovery, or never existed here
			s.send(Message{Type: MsgReply, To: m.From, Lock: m.Own, Op: m.Op, Status: Unlocked, Mode: None})
		}
		return nil
	}

	r := s.resources.at(l.res)
	switch {
	case m.Type == MsgCancel:
		if l.op == m.Op {
			s.cancel(r, i, l)
		}
	case m.Type == MsgUnlock:
		s.recordRemoteRequest(l, m)
		if l.queue != converting { // a converting lock keeps its marks; see end
			l.marks = 0
		}
		s.unlock(r, i, l)
	case l.op == m.Op && !mutation.Off(mutation.LockAnswersOnce):
		s.resendReply(i, l)
	default:
		s.recordRemoteRequest(l, m)
		l.marks = 0
		l.requested = m.Mode
		s.convert(r, i, l)
	}
	return nil
}

// recordRemoteRequest records another node's request in the lock.
func (s *Space) recordRemoteRequest(l *lock, m Message) {
	l.op, l.client, l.flags = m.Op, m.Client, m.Flags
	l.state = l.state&current | lockState(m.State)&notify
	if m.Value != nil {
		s.setLockValue(l, m.Value)
	}
}

// resendReply resends a reply that was lost during a membership change.
func (s *Space) resendReply(i uint32, l *lock) {
	if l.queue != granted {
		s.reply(i, l, queued)
		return
	}
	s.reply(i, l, l.result)
}

// copyOf returns the master's copy of the lock that m refers to. It searches by the owner's lock
// ID.
func (s *Space) copyOf(r *resource, m Message) (uint32, *lock) {
	for _, q := range r.queues[:3] {
		for i := q.head; i != 0; i = s.locks.at(i).next {
			if l := s.locks.at(i); l.peer == m.From && l.remote == m.Own {
				return i, l
			}
		}
	}
	return 0, nil
}

func (s *Space) handleRequest(m Message) {
	ri := s.lookup(m.Name, Hash(m.Name))
	if ri == 0 || s.resources.at(ri).master != s.node {
		s.send(Message{Type: MsgReply, To: m.From, Lock: m.Own, Op: m.Op, Status: elsewhere, Mode: None})
		return
	}
	r := s.resources.at(ri)
	if m.Again && !mutation.Off(mutation.LockAnswersOnce) {
		if i, l := s.copyOf(r, m); l != nil {
			s.resendReply(i, l)
			return
		}
	}

	if s.shouldMove(r, m) {
		s.move(ri, r, m.From)
		s.send(Message{Type: MsgReply, To: m.From, Lock: m.Own, Op: m.Op, Status: elsewhere, Mode: None})
		return
	}

	i, l := s.locks.take()
	*l = lock{
		res: ri, gen: l.gen, peer: m.From, remote: m.Own, granted: None, requested: m.Mode, part: byteRange{m.Begin, m.End},
	}
	s.recordRemoteRequest(l, m)
	s.request(r, i, l)
}

// handleReply handles a master's reply to an operation.
func (s *Space) handleReply(m Message) {
	i, l := s.findOwn(m.Lock)
	if l == nil || l.op != m.Op || l.doing == idle {
		return // superseded by an unlock, or a duplicate
	}
	r := s.resources.at(l.res)
	if m.Status == elsewhere {
		if r.master == m.From {
			r.master = 0
		}
		l.state &^= sent | doubted
		s.route(i, l)
		return
	}

	l.state &^= sent | doubted
	if m.Status != Unlocked {
		r.master, l.remote = m.From, m.Own
	}
	l.marks |= m.Marks
	if m.Marks&Demoted != 0 {
		l.granted = NL
	}
	switch m.Status {
	case queued:
		s.markQueued(r, i, l, m)
		return
	case Granted:
		l.granted, l.token, l.seq = m.Mode, m.Token, m.Seq
		l.state = l.state&^current | lockState(m.State)&current
		if m.Value != nil {
			s.setLockValue(l, m.Value)
		}
	case Unlocked:
		l.granted = None
	}

	l.requested = None
	if l.granted != None && l.queue != granted {
		s.pull(r, l)
		s.push(r, i, l, granted)
	}
	if l.granted != None && l.state&ending != 0 { // the client is notified only of the unlock
		l.doing = idle
		s.end(i, l, 0, nil)
		return
	}
	st := m.Status
	if l.state&ending != 0 {
		st = Unlocked
	}
	s.complete(i, l, st)
	if l.granted == None {
		s.free(r, i, l)
	}
}

// markQueued records that the master has queued an operation.
func (s *Space) markQueued(r *resource, i uint32, l *lock, m Message) {
	l.place = m.Place
	q := waiting
	if l.doing == converts {
		q = converting
	}
	if l.queue != q {
		s.pull(r, l)
		s.push(r, i, l, q)
	}

	switch {
	case l.state&ending != 0:
		s.end(i, l, 0, nil)
	case l.state&cancelling != 0:
		s.send(Message{Type: MsgCancel, To: r.master, Lock: l.remote, Op: l.op})
	}
}

// handleBast handles a MsgBast, which reports that a lock of this node blocks a request.
func (s *Space) handleBast(m Message) {
	i, l := s.findOwn(m.Lock)
	if l != nil && l.doing != unlocks && !l.granted.Compatible(m.Mode) {
		s.call(i, l, Call{Mode: m.Mode})
	}
}
