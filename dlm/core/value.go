package core

// exchangeValue copies the value block between a resource and a lock that is about to be granted.
func (s *Space) exchangeValue(r *resource, l *lock) {
	move := valueMoves[l.granted+1][l.requested]
	switch {
	case move == reads && l.flags&ValBlk != 0 && r.value != 0:
		s.setLockValue(l, s.blocks.bytes(r.value, s.valueLen))
	case move == writes && s.write(r, l):
	case move == stays:
	default:
		// Nothing was copied. If the resource has never had a value, the lock is still up to date.
		s.trackLatestValue(r, l, r.seq == 0 && r.value == 0)
		return
	}

	s.trackLatestValue(r, l, move != stays)
	if r.state&valueDoubtful != 0 {
		l.marks |= ValNotValid
	}
}

// trackLatestValue records whether a lock that is about to be granted has the latest value. A lock
// has the latest value from the time it reads or writes the value, for as long as it excludes
// writers.
func (s *Space) trackLatestValue(r *resource, l *lock, moved bool) {
	switch {
	case r.state&valueDoubtful != 0:
		l.state &^= current
	case moved:
		l.state |= current
		l.seq = r.seq
	case l.granted <= CR:
		l.state &^= current
	}
}

// writeOnUnlock writes the value block on unlock, if the lock is held in PW or EX.
func (s *Space) writeOnUnlock(r *resource, l *lock) {
	if l.granted >= PW {
		s.write(r, l)
	}
}

// write copies a lock's value block to its resource, or invalidates the resource's value if
// IvValBlk is set. It reports whether it copied a value.
func (s *Space) write(r *resource, l *lock) bool {
	switch {
	case l.flags&IvValBlk != 0:
		r.state |= valueDoubtful
		return false
	case l.flags&ValBlk == 0 || l.value == 0:
		return false
	}
	s.store(r, s.blocks.bytes(l.value, s.valueLen))
	r.seq++
	r.state &^= valueDoubtful
	return true
}

// markValueSuspect marks a resource's value as possibly lost. It allocates a value block if there
// is none, because readers would otherwise not receive the ValNotValid mark.
func (s *Space) markValueSuspect(r *resource) {
	r.state |= valueDoubtful
	if r.value == 0 {
		s.store(r, nil)
	}
}

// store sets the value block of a resource.
func (s *Space) store(r *resource, p []byte) {
	if r.value == 0 {
		r.value = s.blocks.put(s.zeros)
	}
	copy(s.blocks.bytes(r.value, s.valueLen), p)
}

// setLockValue sets the lock's own copy of the value block to p.
func (s *Space) setLockValue(l *lock, p []byte) {
	if l.value == 0 {
		l.value = s.blocks.put(s.zeros)
	}
	b := s.blocks.bytes(l.value, s.valueLen)
	clear(b[copy(b, p):])
}
