package core

import (
	"cmp"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// stage is the stage of the lock recovery that follows a membership change. The caller calls Stop
// on every node. When all nodes have stopped and the failed nodes are fenced, it calls Start with
// the next generation. From then on, messages of earlier generations are dropped. No operation is
// lost, because a node that still waits for a reply resends its request.
//
//	naming    Each master registers its resources with their new directory nodes. The locks of
//	          departed nodes are released.
//	bringing  Each node that has locks on a resource whose master was lost looks up the new
//	          master in the directory, and sends its locks there.
//	running   Every node has sent its locks. Masters resolve uncertain state and grant what is
//	          grantable, and unanswered operations are resent.
//
// The next Stop can interrupt any stage. A master that took over a resource but did not reach
// running may not have received all of the resource's locks. That master discards the resource, and
// the other nodes, which learn this from its MsgNamed, forget that it was the master. MsgNamed also
// shows when a member is a new process that has never reached running. The other nodes then discard
// what they knew about its locks and the resources that it mastered, and the new process sends the
// locks that it was given through Restore.
type stage uint8

const (
	stopped stage = iota
	naming
	bringing
	running
)

// recovery holds the membership and recovery state of a Space.
type recovery struct {
	stage    stage
	gen      uint64
	finished uint64 // last generation that reached running
	members  []member
	missing  int       // number of unanswered MsgLock messages and lookups
	early    []Message // messages for a later stage or generation
}

type member struct {
	Member
	named, done bool
	finished    uint64 // last generation in which the member reached running
}

// A token holds the generation in its upper 32 bits and a counter in its lower 32 bits. Each join
// and each leave uses one generation, so 24 bits would be exhausted within a year by a hundred
// nodes that each take a lock every few minutes. 2^31 grants per generation and master are enough;
// see Spent.
const (
	MaxGeneration = 1<<32 - 1
	tokenBits     = 32
)

// Stop suspends all lock decisions until Start. Clients can still submit requests.
func (s *Space) Stop() { s.stage = stopped }

// Running reports whether the lockspace is granting locks.
func (s *Space) Running() bool { return s.stage == running }

// Missing returns the members that the recovery after Start is still waiting for.
func (s *Space) Missing() (nodes []uint32) {
	for _, m := range s.members {
		if s.stage == naming && !m.named || s.stage == bringing && !m.done {
			nodes = append(nodes, m.ID)
		}
	}
	return nodes
}

// Start begins recovery with the given members, which must include this node. The generation gen
// must be higher than all earlier ones, and at most MaxGeneration. Every previous member must have
// called Stop since the last Start, or must be fenced.
func (s *Space) Start(gen uint64, members []Member) error {
	next := make([]member, len(members))
	me := false
	for i, m := range members {
		next[i].Member = m
		me = me || m.ID == s.node
	}
	slices.SortFunc(next, func(a, b member) int { return cmp.Compare(a.ID, b.ID) })
	if gen <= s.gen || gen > MaxGeneration || !me {
		return ErrInvalid
	}

	before := s.members
	gone := func(node uint32) bool {
		was := slices.IndexFunc(before, func(m member) bool { return m.ID == node })
		return was >= 0 && !slices.ContainsFunc(next, func(m member) bool { return m.Member == before[was].Member })
	}
	s.stage, s.gen, s.missing = naming, gen, 0
	s.dropCopies(gone)
	s.members = next
	s.count = max(s.count, gen<<tokenBits)
	s.rebuildDirectory(gone)
	for _, m := range s.members {
		if m.ID != s.node {
			s.send(Message{Type: MsgNamed, To: m.ID, Since: s.finished})
		}
	}
	if err := s.markNamesDone(s.node, s.finished); err != nil {
		return err
	}
	return s.replay()
}

// Receive handles a message from another node. If it returns ErrDisagree, the caller must request a
// new generation. ErrInvalid means that the message is malformed and was ignored.
func (s *Space) Receive(m Message) error {
	if !m.valid(s.valueLen) {
		return ErrInvalid
	}
	old := m.Gen < s.gen || m.Gen == s.gen && s.stage == stopped
	if old && !mutation.Off(mutation.LockDropsOld) {
		return nil
	}
	needs := running
	switch m.Type {
	case MsgName, MsgNamed:
		needs = naming
	case MsgLookup, MsgLookupReply, MsgRemove, MsgMove, MsgLock, MsgLockReply, MsgDone:
		// These messages share a stage, so a directory node handles all updates about masters in
		// order.
		needs = bringing
	}
	if m.Gen > s.gen || s.stage < needs {
		m.Name, m.Value = slices.Clone(m.Name), slices.Clone(m.Value)
		s.early = append(s.early, m)
		return nil
	}

	switch m.Type {
	case MsgLookup:
		s.handleLookup(m)
	case MsgLookupReply:
		if ri := s.lookup(m.Name, Hash(m.Name)); ri != 0 {
			s.applyLookup(ri, s.resources.at(ri), m.Node, m.Token)
		}
		return s.countReplies(0)
	case MsgRemove:
		s.handleRemove(m)
	case MsgRequest, MsgConvert, MsgUnlock, MsgCancel:
		return s.handleOperation(m)
	case MsgReply:
		s.handleReply(m)
	case MsgBast:
		s.handleBast(m)
	case MsgMove:
		s.handleMove(m)
	case MsgName:
		s.resources.at(s.resource(m.Name)).dir = m.From
	case MsgNamed:
		return s.markNamesDone(m.From, m.Since)
	case MsgLock:
		s.handleRecoveredLock(m)
	case MsgLockReply:
		if _, l := s.findOwn(m.Lock); l != nil {
			l.remote = m.Own
		}
		return s.countReplies(1)
	case MsgDone:
		return s.markLocksDone(m.From)
	}
	return nil
}

// replay handles the messages that arrived too early.
func (s *Space) replay() error {
	early := s.early
	s.early = nil
	for _, m := range early {
		if err := s.Receive(m); err != nil {
			return err
		}
	}
	return nil
}

// dropCopies releases the locks of nodes that have left.
func (s *Space) dropCopies(gone func(uint32) bool) {
	for i := uint32(1); i <= s.locks.used; i++ {
		l := s.locks.at(i)
		switch {
		case l.res == 0:
		case l.peer == 0:
			if l.state&sent != 0 || l.queue == waiting {
				l.state = l.state&^sent | doubted
			}
		case gone(l.peer) && !mutation.Off(mutation.LockEndsDead):
			s.dropCopy(i, l)
		}
	}
}

func (s *Space) dropCopy(i uint32, l *lock) {
	r := s.resources.at(l.res)
	if l.granted >= PW && !mutation.Off(mutation.LockDoubtsValues) {
		s.markValueSuspect(r)
	}
	s.free(r, i, l)
}

// rebuildDirectory registers the resources that this node masters with the directory, and forgets
// masters that have left.
func (s *Space) rebuildDirectory(gone func(uint32) bool) {
	s.idle = s.idle[:0]
	for i := uint32(1); i <= s.resources.used; i++ {
		r := s.resources.at(i)
		if r.length == 0 {
			continue
		}
		r.dir = 0
		r.state &^= asking | listed | unused
		switch {
		case r.master != 0 && s.finished == 0:
			s.clearMaster(r)
		case r.master == s.node && uint64(r.born) <= s.finished ||
			r.master == s.node && mutation.Off(mutation.LockForgetsHalves):
			if d := s.directory(r.hash); d != s.node {
				s.send(Message{Type: MsgName, To: d, Name: s.copyBytes(s.name(r))})
			} else {
				r.dir = s.node
			}
		case r.master == s.node || gone(r.master):
			s.clearMaster(r)
		case !r.known():
			r.master = 0
		}

		switch {
		case !r.empty():
		case r.master == s.node:
			s.markIdle(i, r)
		default:
			s.forget(i)
		}
	}
}

// clearMaster records that a resource no longer has a master. The state of its locks will be
// rebuilt from their owners.
func (s *Space) clearMaster(r *resource) {
	s.blocks.drop(r.value, s.valueLen)
	r.master, r.born, r.value, r.seq = 0, 0, 0, 0
	r.state &^= valueDoubtful | proven
	for _, q := range r.queues {
		for i := q.head; i != 0; {
			l := s.locks.at(i)
			next := l.next
			if l.peer != 0 {
				s.free(r, i, l)
			}
			i = next
		}
	}
	s.reduceAll(r)
}

func (s *Space) reduceAll(r *resource) {
	for _, q := range r.queues {
		for i := q.head; i != 0; {
			l := s.locks.at(i)
			next := l.next
			if l.peer == 0 {
				s.reduce(r, i, l)
			}
			i = next
		}
	}
}

// reduce lowers a lock to the mode that it is certain to hold. The lost master may have executed
// the pending operation, and may then have granted other locks that this allowed. A pending unlock
// or down-conversion therefore takes effect now, whatever the reply would have been.
func (s *Space) reduce(r *resource, i uint32, l *lock) {
	l.remote = 0
	writing := l.flags&(ValBlk|IvValBlk) == ValBlk && l.value != 0
	switch {
	case mutation.Off(mutation.LockReleases):
	case l.doing == unlocks:
		if l.granted >= PW && writing {
			l.seq++
		}
		l.granted, l.requested = None, None
		l.state &^= current
		if l.queue != unanswered {
			s.pull(r, l)
			s.push(r, i, l, unanswered)
		}

	case l.doing == converts && l.flags&ConvDeadlk != 0:
		l.granted = NL
		l.marks |= Demoted
		l.state &^= current

	case l.doing == converts && l.queue == granted && l.granted.Covers(l.requested):
		if valueMoves[l.granted+1][l.requested] == writes {
			l.state &^= current
			if writing {
				l.seq++
				l.state |= current
			}
		}
		l.granted = l.requested
	}
}

// markNamesDone records that a member has registered all the resources that it masters. After the
// last member, recovery enters the bringing stage.
func (s *Space) markNamesDone(node uint32, finished uint64) error {
	all := true
	for i := range s.members {
		m := &s.members[i]
		if m.ID == node {
			m.named, m.finished = true, finished
		}
		all = all && m.named
	}
	if !all || s.stage != naming {
		return nil
	}

	// A master that took over a resource but did not reach running has discarded the resource.
	finishedBy := func(node uint32) uint64 {
		return s.members[slices.IndexFunc(s.members, func(m member) bool { return m.ID == node })].finished
	}
	s.stage = bringing
	s.missing = 1 // keeps the count positive until all lookups are started
	s.eachResource(func(_ uint32, r *resource) {
		if r.master != 0 && r.master != s.node && (uint64(r.born) > finishedBy(r.master) || finishedBy(r.master) == 0) &&
			!mutation.Off(mutation.LockForgetsHalves) {
			s.clearMaster(r)
		}
	})
	s.dropNew()
	s.eachResource(func(ri uint32, r *resource) {
		if r.master == 0 && s.needsRestate(r) {
			s.missing++
			s.findMaster(ri, r)
		}
	})
	if err := s.replay(); err != nil {
		return err
	}
	return s.countReplies(1)
}

// dropNew releases the locks of members that have never reached running, because those locks belong
// to an earlier process on that node.
func (s *Space) dropNew() {
	fresh := map[uint32]bool{}
	for _, m := range s.members {
		if m.finished == 0 && m.ID != s.node {
			fresh[m.ID] = true
		}
	}
	for i := uint32(1); i <= s.locks.used && len(fresh) > 0 && !mutation.Off(mutation.LockEndsFormer); i++ {
		if l := s.locks.at(i); l.res != 0 && fresh[l.peer] {
			s.dropCopy(i, l)
		}
	}
}

// Restore recreates a lock that an earlier process on this node held, so that a new process can
// keep it. The lock is created as already granted in q.Mode. Restore must be called before the
// first Start, and only if the lock has not been reported as free to any other party.
func (s *Space) Restore(q Request, token uint64) (LockID, error) {
	if s.gen != 0 || len(q.Name) == 0 || len(q.Name) > MaxName || !q.Mode.Valid() {
		return 0, ErrInvalid
	}
	ri := s.resource(q.Name)
	i, l := s.locks.take()
	*l = lock{
		res: ri, gen: l.gen, client: q.Client, cookie: q.Cookie, flags: q.Flags & Persistent, granted: q.Mode, requested: None,
		token: token, part: byteRange{q.Begin, q.End},
	}
	if q.Notify {
		l.state |= notify
	}
	s.push(s.resources.at(ri), i, l, granted)
	return s.id(i, l), nil
}

func (s *Space) eachResource(do func(uint32, *resource)) {
	for i := uint32(1); i <= s.resources.used; i++ {
		if r := s.resources.at(i); r.length != 0 {
			do(i, r)
		}
	}
}

// needsRestate reports whether this node has locks on r that a new master must be informed of.
func (s *Space) needsRestate(r *resource) bool {
	for i := r.queues[3].head; i != 0; i = s.locks.at(i).next {
		if s.locks.at(i).doing == unlocks {
			return true
		}
	}
	return r.known()
}

// restate sends this node's locks on a resource to its new master.
func (s *Space) restate(ri uint32, r *resource, master uint32) {
	r.master, r.born = master, uint32(s.gen)
	s.reduceAll(r) // clients may have submitted more operations meanwhile
	for _, q := range r.queues {
		for i := q.head; i != 0; i = s.locks.at(i).next {
			l := s.locks.at(i)
			if l.peer != 0 || l.doing == asks && l.queue == unanswered {
				continue
			}
			var value []byte
			if l.value != 0 && l.seq != 0 {
				value = s.blocks.bytes(l.value, s.valueLen)
			}
			if master == s.node {
				s.inherit(r, l, value)
				continue
			}

			m := Message{
				Type: MsgLock, To: master, Own: s.id(i, l), Op: l.op, Client: l.client, Flags: l.flags, Mode: l.requested,
				Held: l.granted, Queue: uint8(l.queue), State: uint8(l.state & (notify | current)), Status: l.result,
				Marks: l.marks, Token: l.token, Place: l.place, Seq: l.seq, Begin: l.part.begin, End: l.part.end,
				Name: s.copyBytes(s.name(r)), Value: s.copyBytes(value),
			}
			if l.doing == converts && l.queue == granted {
				m.Op-- // the conversion will be resent
			}
			s.missing++
			s.send(m)
		}
	}
	s.missing-- // the master lookup is complete
}

// handleRecoveredLock handles a MsgLock by adding another node's lock to a resource that this node
// masters. This node is a new master of the resource, unless the sender is a new process.
func (s *Space) handleRecoveredLock(m Message) {
	ri := s.resource(m.Name)
	r := s.resources.at(ri)
	if r.master != s.node {
		r.master, r.born = s.node, uint32(s.gen)
	}
	if i, l := s.copyOf(r, m); l != nil { // already received in an earlier recovery
		s.free(r, i, l)
	}
	i, l := s.locks.take()
	*l = lock{
		res: ri, gen: l.gen, peer: m.From, client: m.Client, flags: m.Flags, op: m.Op, remote: m.Own, token: m.Token,
		place: m.Place, seq: m.Seq, granted: m.Held, requested: m.Mode, marks: m.Marks, state: lockState(m.State),
		result: m.Status, part: byteRange{m.Begin, m.End},
	}
	if mutation.Off(mutation.LockKeepsParts) {
		l.part = byteRange{}
	}
	if m.Held == m.Mode && queue(m.Queue) == granted {
		l.requested = None
	}
	if len(m.Value) > 0 {
		s.setLockValue(l, m.Value)
	}
	if uint64(r.born) == s.gen {
		s.inherit(r, l, m.Value)
	}

	reply := Message{Type: MsgLockReply, To: m.From, Lock: m.Own, Own: s.id(i, l)}
	if queue(m.Queue) == unanswered { // the lock was released; only its value block matters
		reply.Own = 0
		s.free(r, i, l)
	} else {
		s.push(r, i, l, queue(m.Queue))
	}
	s.send(reply)
}

// inherit copies a lock's value block to the resource if that value is newer.
func (s *Space) inherit(r *resource, l *lock, value []byte) {
	proof := l.state&current != 0 && l.granted > CR
	if r.state&proven != 0 || !proof && l.seq <= r.seq {
		return
	}
	if proof {
		r.state |= proven
	}
	r.seq = l.seq
	if len(value) > 0 {
		s.store(r, value)
	}
}

// countReplies records that n replies have arrived. After the last reply, it sends MsgDone to the
// other members.
func (s *Space) countReplies(n int) error {
	s.missing -= n
	if s.missing > 0 || s.stage != bringing {
		return nil
	}
	for _, m := range s.members {
		if m.ID != s.node {
			s.send(Message{Type: MsgDone, To: m.ID})
		}
	}
	return s.markLocksDone(s.node)
}

// markLocksDone records that a member has sent all its locks. After the last member, the lockspace
// enters the running stage.
func (s *Space) markLocksDone(node uint32) error {
	all := true
	for i := range s.members {
		m := &s.members[i]
		m.done = m.done || m.ID == node
		all = all && (m.done || m.ID != s.node && mutation.Off(mutation.LockWaitsForAll))
	}
	if !all || s.stage != bringing {
		return nil
	}

	s.stage, s.finished = running, s.gen
	s.eachResource(func(_ uint32, r *resource) {
		if r.master == s.node && uint64(r.born) == s.gen {
			s.settle(r)
		}
	})
	s.resendPending()
	s.eachResource(func(_ uint32, r *resource) {
		if r.master == s.node && (r.queues[1].head != 0 || r.queues[2].head != 0) {
			for i := r.queues[0].head; i != 0; i = s.locks.at(i).next {
				s.locks.at(i).blocked = NL // earlier blocking notifications may have been lost
			}
			s.regrant(r)
		}
	})
	return s.replay()
}

// resendPending resends the unanswered operations, and executes those on resources that this node
// masters.
func (s *Space) resendPending() {
	for i := uint32(1); i <= s.locks.used; i++ {
		l := s.locks.at(i)
		if l.res == 0 || l.peer != 0 || l.doing == idle || l.state&sent != 0 {
			continue
		}
		r := s.resources.at(l.res)
		switch {
		case r.master != s.node || l.inFlight() || l.doing == unlocks || l.state&ending != 0:
			if !mutation.Off(mutation.LockAsksAgain) || r.master == s.node || l.state&doubted == 0 {
				s.route(i, l)
			}
		case l.state&cancelling != 0:
			s.cancel(r, i, l)
		}
	}
}
