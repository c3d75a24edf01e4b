package core

// This file contains the decisions of a resource's master. The rules are those of chapter 6 of
// Davis, "VAXcluster Principles", with the additions of the Linux kernel.

// excludes reports whether q contains a lock other than i that overlaps i and is held in a mode
// incompatible with m.
func (s *Space) excludes(q list, i uint32, m Mode) bool {
	p := s.locks.at(i).part
	for j := q.head; j != 0; {
		o := s.locks.at(j)
		if j != i && !o.granted.Compatible(m) && !o.part.disjoint(p) {
			return true
		}
		j = o.next
	}
	return false
}

// grantable reports whether a lock can be granted in its requested mode. The argument now is true
// for a request that has just arrived, and false for one that is already queued.
func (s *Space) grantable(r *resource, i uint32, l *lock, now bool) bool {
	if l.flags&Expedite != 0 {
		return true
	}
	if s.excludes(r.queues[0], i, l.requested) || s.excludes(r.queues[1], i, l.requested) {
		return false
	}

	converters, waiters := s.firstOverlapping(r.queues[1], l.part), s.firstOverlapping(r.queues[2], l.part)
	converts := l.granted != None
	switch {
	case converts && now:
		return l.flags&QueCvt == 0 || converters == 0
	case l.flags&NoOrder != 0:
		return true
	case converts:
		return converters == i
	case now:
		return converters == 0 && waiters == 0
	default:
		return converters == 0 && waiters == i
	}
}

// deadlocks reports whether the conversion of l deadlocks with another conversion. That is the case
// if l's granted mode blocks the other conversion, and that conversion either is ahead of l in the
// queue or holds a mode that blocks l.
func (s *Space) deadlocks(r *resource, i uint32, l *lock) bool {
	behind := true
	for j := r.queues[1].head; j != 0; {
		o := s.locks.at(j)
		switch {
		case j == i:
			behind = false
		case o.part.disjoint(l.part):
		case !l.granted.Compatible(o.requested) && (behind || !o.granted.Compatible(l.requested)):
			return true
		}
		j = o.next
	}
	return false
}

// verdict is the current decision on a request or conversion.
type verdict uint8

const (
	waits verdict = iota
	grants
	deadlocked
	demoted // the conversion waits, and the lock now holds NL
)

// decide returns the verdict on a request or conversion. If the lock's flags allow it, decide also
// changes the requested mode (AltPR, AltCW) or the granted mode (ConvDeadlk).
func (s *Space) decide(r *resource, i uint32, l *lock, now bool) verdict {
	if l.doing == unlocks || l.state&ending != 0 {
		return waits // the lock is being released, so never grant it
	}
	if s.grantable(r, i, l, now) {
		return grants
	}
	if l.granted != None && l.flags&NoQueue == 0 && s.deadlocks(r, i, l) {
		if l.flags&ConvDeadlk == 0 {
			return deadlocked
		}
		l.granted = NL
		l.marks |= Demoted
		return demoted
	}

	wanted := l.requested
	switch {
	case l.flags&AltPR != 0 && wanted != PR:
		l.requested = PR
	case l.flags&AltCW != 0 && wanted != CW:
		l.requested = CW
	default:
		return waits
	}
	// Unlike the kernel, do not accept an alternate mode that is weaker than the granted mode.
	// Otherwise a holder of PW that waits for EX could end up with less than PW.
	loses := l.granted != l.requested && l.granted.Covers(l.requested)
	if !loses && s.grantable(r, i, l, now) {
		l.marks |= AltMode
		return grants
	}
	l.requested = wanted
	return waits
}

// grant gives a lock its requested mode.
func (s *Space) grant(r *resource, i uint32, l *lock) {
	s.exchangeValue(r, l)
	if l.queue != granted {
		s.pull(r, l)
		s.push(r, i, l, granted)
	}
	l.granted, l.requested, l.blocked = l.requested, None, NL
	l.token = s.next()
}

// request grants, rejects or queues a new lock.
func (s *Space) request(r *resource, i uint32, l *lock) {
	if !r.known() { // the value block was discarded with the last lock
		s.blocks.drop(r.value, s.valueLen)
		r.value, r.seq = 0, 0
	}
	switch {
	case s.decide(r, i, l, true) == grants:
		s.grant(r, i, l)
		s.complete(i, l, Granted)

	case l.flags&NoQueue != 0:
		s.complete(i, l, Again)
		s.notifyNoQueueBlockers(r, i, l)
		s.free(r, i, l)

	default:
		s.wait(r, i, l, waiting)
	}
}

// convert grants, rejects or queues a conversion.
func (s *Space) convert(r *resource, i uint32, l *lock) {
	if l.flags&HeadQue != 0 && s.excludes(r.queues[1], i, l.requested) {
		l.flags &^= HeadQue // at the head, it would wait for conversions queued behind it
	}
	v := s.decide(r, i, l, true)
	if v == demoted {
		// The demotion may unblock other conversions, which may in turn unblock this one.
		s.regrantConverting(r)
		if s.grantable(r, i, l, true) {
			v = grants
		}
	}

	switch {
	case v == grants:
		s.grant(r, i, l)
		s.complete(i, l, Granted)
		s.regrant(r)

	case v == deadlocked && l.flags&NoDlckWt == 0:
		l.requested = None
		s.complete(i, l, Deadlock)

	case l.flags&NoQueue != 0:
		s.complete(i, l, Again)
		s.notifyNoQueueBlockers(r, i, l)
		l.requested = None

	default:
		s.pull(r, l)
		s.wait(r, i, l, converting)
		if v == demoted { // the demotion may also unblock new locks
			s.regrant(r)
		}
	}
}

// wait adds a lock to the converting or waiting queue.
func (s *Space) wait(r *resource, i uint32, l *lock, q queue) {
	l.place = s.next()
	if first := r.queues[q-granted].head; l.flags&HeadQue != 0 && first != 0 {
		l.place = s.locks.at(first).place - 1
	}
	s.push(r, i, l, q)
	if s.grantable(r, i, l, false) {
		// With HeadQue or NoOrder, the lock may be grantable as soon as it is queued. The kernel
		// leaves such a lock queued until the next event on the resource.
		s.grant(r, i, l)
		s.complete(i, l, Granted)
		s.regrant(r)
		return
	}
	s.complete(i, l, queued)
	s.notifyHolders(r.queues[0], i, l)
}

// unlock releases a lock, even if it has a pending request.
func (s *Space) unlock(r *resource, i uint32, l *lock) {
	s.writeOnUnlock(r, l)
	s.complete(i, l, Unlocked)
	s.free(r, i, l)
	s.regrant(r)
}

// cancel cancels the pending request of a lock. The lock keeps its granted mode.
func (s *Space) cancel(r *resource, i uint32, l *lock) {
	switch l.queue {
	case converting:
		s.pull(r, l)
		s.push(r, i, l, granted)
		l.requested = None
		s.complete(i, l, Cancelled)
	case waiting:
		s.complete(i, l, Cancelled)
		s.free(r, i, l)
	default:
		return // the grant came first and takes precedence
	}
	s.regrant(r)
}

// regrant grants every request that has become grantable, and notifies the holders that block the
// remaining requests.
func (s *Space) regrant(r *resource) {
	high, cw := s.regrantConverting(r)
	for i := r.queues[2].head; i != 0; {
		l := s.locks.at(i)
		next := l.next
		if s.decide(r, i, l, false) == grants {
			s.grant(r, i, l)
			s.complete(i, l, Granted)
		} else {
			high, cw = max(high, l.requested), cw || l.requested == CW
		}
		i = next
	}
	switch {
	case high == None:
		return
	case r.state&parted != 0: // with byte ranges, a holder blocks only some of the waiters
		for _, q := range r.queues[1:3] {
			for i := q.head; i != 0; i = s.locks.at(i).next {
				s.notifyHolders(r.queues[0], i, s.locks.at(i))
			}
		}
		return
	}

	for i := r.queues[0].head; i != 0; {
		l := s.locks.at(i)
		switch {
		case l.granted == PR && cw: // CW ranks below PR, but still conflicts with it
			if l.blocked < EX {
				wanted := high
				if wanted == PR {
					wanted = CW
				}
				s.notifyHolder(i, l, wanted, high)
			}
		case l.blocked < high && !l.granted.Compatible(high):
			s.notifyHolder(i, l, high, high)
		}
		i = l.next
	}
}

// regrantConverting grants the conversions that have become grantable, and repeats because each
// grant may unblock others. It returns the strongest mode that a conversion still waits for, and
// whether any conversion waits for CW.
func (s *Space) regrantConverting(r *resource) (high Mode, cw bool) {
	for again, gaveUp := true, false; again; {
		again, high, cw = false, None, false
		for i := r.queues[1].head; i != 0; {
			l := s.locks.at(i)
			next := l.next
			switch s.decide(r, i, l, false) {
			case grants:
				s.grant(r, i, l)
				s.complete(i, l, Granted)
				again = true
			case demoted:
				again, gaveUp = again || !gaveUp, true
			case deadlocked: // one of the two waits despite the deadlock, so its holder must yield
				if l.flags&NoDlckWt != 0 && l.blocked < l.requested {
					s.notifyHolder(i, l, l.requested, l.requested)
				}
			default:
				high, cw = max(high, l.requested), cw || l.requested == CW
			}
			i = next
		}
	}
	return high, cw
}

// notifyNoQueueBlockers notifies the holders that blocked a NoQueue request, if the request has
// NoQueueBast set.
func (s *Space) notifyNoQueueBlockers(r *resource, i uint32, l *lock) {
	if l.flags&NoQueueBast != 0 {
		s.notifyHolders(r.queues[0], i, l)
		s.notifyHolders(r.queues[1], i, l)
	}
}

// notifyHolders sends blocking notifications to the holders in q that block l.
func (s *Space) notifyHolders(q list, i uint32, l *lock) {
	for j := q.head; j != 0; {
		o := s.locks.at(j)
		crossed := o.granted == PR && l.requested == CW || o.granted == CW && l.requested == PR
		switch {
		case j == i, o.part.disjoint(l.part):
		case crossed && o.blocked < EX, !o.granted.Compatible(l.requested) && o.blocked < l.requested:
			s.notifyHolder(j, o, l.requested, l.requested)
		}
		j = o.next
	}
}

// notifyHolder notifies a holder that a request waits for the mode wanted, if the holder has
// enabled notifications. The holder is not notified again until the strongest waiting mode exceeds
// high.
func (s *Space) notifyHolder(i uint32, l *lock, wanted, high Mode) {
	if l.state&notify == 0 {
		return
	}
	l.blocked = high
	if l.peer != 0 {
		s.send(Message{Type: MsgBast, To: l.peer, Lock: l.remote, Mode: wanted})
		return
	}
	s.call(i, l, Call{Mode: wanted})
}

// complete reports the result of an operation to the lock's owner. The interim status queued is
// reported only to other nodes.
func (s *Space) complete(i uint32, l *lock, st Status) {
	l.result = st
	if l.peer != 0 {
		s.reply(i, l, st)
		return
	}
	if st == queued {
		return
	}

	l.doing = idle
	l.state &^= cancelling
	c := Call{Status: st, Mode: l.granted, Marks: l.marks, Token: l.token}
	if st == Granted {
		c.Value = s.copyValueBlock(l)
	}
	if st == Unlocked || l.granted == None {
		c.Mode, c.Token = None, 0
		c.Later = st == Unlocked && s.replyPending(l)
	}
	s.call(i, l, c)
}

// look is the maximum number of waiters that replyPending examines.
const look = 16

// replyPending reports whether the owner of a lock that is being released will soon receive another
// message, because it has other requests waiting for the same resource. The owner is the node for a
// remote lock, and the client for a local one. The unlock reply can then be delayed, so that a
// contended lock needs only one message per handover. A new request from the releasing caller would
// queue behind those waiters anyway.
func (s *Space) replyPending(l *lock) bool {
	i := s.resources.at(l.res).queues[2].head
	for n := 0; i != 0 && n < look; n++ {
		o := s.locks.at(i)
		if o != l && o.peer == l.peer && (l.peer != 0 || o.client == l.client) {
			return true
		}
		i = o.next
	}
	return false
}

func (s *Space) call(i uint32, l *lock, c Call) {
	if l.state&silent == 0 {
		c.Lock, c.Client, c.Cookie = s.id(i, l), l.client, l.cookie
		s.calls = append(s.calls, c)
	}
}
