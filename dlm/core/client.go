package core

// Lock requests a new lock. A Call reports the result, and may be queued before Lock returns. With
// the Orphan flag, Lock instead adopts the lock of a former client of this node, immediately and
// without a Call.
func (s *Space) Lock(q Request) (LockID, error) {
	if len(q.Name) == 0 || len(q.Name) > MaxName || q.Flags&ConvertOp != 0 || len(q.Value) > s.valueLen ||
		!legal(None, q.Mode, q.Flags) || !(byteRange{q.Begin, q.End}).valid(q.Mode, q.Flags) {
		return 0, ErrInvalid
	}
	if q.Flags&Orphan != 0 {
		return s.adopt(q)
	}

	ri := s.resource(q.Name)
	i, l := s.locks.take()
	*l = lock{res: ri, gen: l.gen, granted: None, part: byteRange{q.Begin, q.End}}
	id := s.id(i, l)
	s.recordRequest(l, q)
	l.doing = asks
	s.push(s.resources.at(ri), i, l, unanswered)
	s.route(i, l)
	return id, nil
}

// Convert requests a different mode for a granted lock. A Call reports the result. Until then the
// client can rely only on the guarantees that both modes share, and with ConvDeadlk on none.
func (s *Space) Convert(id LockID, q Request) error {
	i, l := s.findOwn(id)
	if l == nil {
		return ErrNotFound
	}
	q.Flags |= ConvertOp
	switch {
	case l.queue != granted || l.doing != idle:
		return ErrBusy
	case len(q.Value) > s.valueLen || !legal(l.granted, q.Mode, q.Flags) || !l.part.valid(q.Mode, q.Flags):
		return ErrInvalid
	}

	s.recordRequest(l, q)
	l.doing = converts
	s.route(i, l)
	return nil
}

// findOwn is like find, but returns only locks that this node owns.
func (s *Space) findOwn(id LockID) (uint32, *lock) {
	if i, l := s.find(id); l != nil && l.peer == 0 {
		return i, l
	}
	return 0, nil
}

// recordRequest records a client's request in the lock.
func (s *Space) recordRequest(l *lock, q Request) {
	l.requested, l.flags, l.client, l.cookie = q.Mode, q.Flags, q.Client, q.Cookie
	l.marks = 0
	l.state &= current
	if q.Notify {
		l.state |= notify
	}
	if valueMoves[l.granted+1][q.Mode] == writes {
		s.recordValue(l, q.Value)
	}
	l.op++
}

// recordValue records the value block that a client wants to write. If the client gave none, the
// lock writes the value that it already has, unless that value may be stale.
func (s *Space) recordValue(l *lock, value []byte) {
	switch {
	case l.flags&ValBlk != 0 && value != nil:
		s.setLockValue(l, value)
	case l.state&current == 0:
		l.flags &^= ValBlk
	}
}

// Unlock releases a lock, and a Call reports the completion. A pending request of the lock is
// dropped with it and gets no Call of its own. If the lock is held in PW or EX, value is written as
// in a conversion. Unlock returns ErrBusy if an operation has not yet reached the resource's
// queues. ForceUnlock overrides that check, unless there is a value to write.
//
// With CancelOp, the lock is kept and only its pending request is canceled. The Call of that
// request reports Cancelled, or Granted if the grant came first.
func (s *Space) Unlock(id LockID, f Flags, value []byte) error {
	i, l := s.findOwn(id)
	switch {
	case f&^unlockFlags != 0 || f&CancelOp != 0 && f&ForceUnlock != 0 || len(value) > s.valueLen:
		return ErrInvalid
	case l == nil:
		return ErrNotFound
	case f&CancelOp != 0:
		s.withdraw(i, l)
		return nil
	case f&ForceUnlock == 0 && l.doing == unlocks, l.inFlight() && (f&ForceUnlock == 0 || f&ValBlk != 0):
		return ErrBusy
	}
	s.end(i, l, f, value)
	return nil
}

// inFlight reports whether the lock has an operation that has neither completed nor is known to be
// queued at the master.
func (l *lock) inFlight() bool {
	return l.doing != idle && (l.state&sent != 0 || l.queue != converting && l.queue != waiting)
}

// end releases the lock, or marks it for release as soon as the operation in flight is answered.
func (s *Space) end(i uint32, l *lock, f Flags, value []byte) {
	if l.doing == unlocks {
		return
	}
	l.flags |= f
	if l.granted >= PW {
		s.recordValue(l, value)
	}
	if l.inFlight() {
		l.state |= ending
		return
	}
	if l.state&ending != 0 { // the client has not seen the value that the lock read
		l.state &^= ending | cancelling
		l.flags &^= ValBlk
	}

	// A converting lock keeps its marks, because its client must know whether it still held the
	// mode that it releases.
	if l.queue != converting {
		l.marks = 0
	}
	l.op++
	l.doing = unlocks
	s.route(i, l)
}

// withdraw cancels the pending request or conversion of a lock.
func (s *Space) withdraw(i uint32, l *lock) {
	if l.doing != asks && l.doing != converts {
		return
	}
	l.state |= cancelling
	if l.inFlight() || s.stage != running {
		return // the cancellation is handled after the reply, or after Start
	}
	r := s.resources.at(l.res)
	if r.master == s.node {
		s.cancel(r, i, l)
		return
	}
	s.send(Message{Type: MsgCancel, To: r.master, Lock: l.remote, Op: l.op})
}

// Exit releases the locks of a client that has exited, and cancels its pending requests. Locks
// whose last request had the Persistent flag remain as orphans. Value blocks that the client could
// have written are marked invalid. The client receives no Calls.
func (s *Space) Exit(client uint32) {
	// Exit scans all locks because clients exit much more rarely than locks are released, and a
	// per-client list would cost 8 bytes in every lock.
	each := func(do func(i uint32, l *lock)) {
		for i := uint32(1); i <= s.locks.used; i++ {
			if l := s.locks.at(i); l.res != 0 && l.peer == 0 && l.client == client && l.state&orphaned == 0 {
				do(i, l)
			}
		}
	}

	each(func(_ uint32, l *lock) { l.state |= silent })
	end := func(i uint32, l *lock) {
		if l.flags&Persistent == 0 {
			s.drop(i, l)
			return
		}
		l.state |= orphaned
		s.withdraw(i, l)
	}
	// Handle pending requests first. Otherwise releasing one of the client's locks could grant
	// another of its requests.
	each(func(i uint32, l *lock) {
		if l.doing != idle {
			end(i, l)
		}
	})
	each(end)
}

// Purge releases the orphans that a client of this node left behind, or all of this node's orphans
// if client is 0.
func (s *Space) Purge(client uint32) {
	for i := uint32(1); i <= s.locks.used; i++ {
		l := s.locks.at(i)
		if l.res != 0 && l.peer == 0 && l.state&orphaned != 0 && (client == 0 || l.client == client) {
			s.drop(i, l)
		}
	}
}

// drop releases a lock whose client can no longer supply the value block.
func (s *Space) drop(i uint32, l *lock) {
	l.flags &^= ValBlk
	s.end(i, l, IvValBlk|ForceUnlock, nil)
}

func (s *Space) adopt(q Request) (LockID, error) {
	ri := s.lookup(q.Name, Hash(q.Name))
	if ri == 0 {
		return 0, ErrNotFound
	}
	err := ErrNotFound
	for i := s.resources.at(ri).queues[0].head; i != 0; {
		l := s.locks.at(i)
		if l.state&orphaned != 0 && l.doing == idle {
			if l.granted == q.Mode {
				l.client, l.cookie, l.flags = q.Client, q.Cookie, q.Flags
				l.state &^= silent | orphaned
				return s.id(i, l), nil
			}
			err = ErrOtherMode
		}
		i = l.next
	}
	return 0, err
}
