package core

import (
	"cmp"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// settle reconciles the locks that their owners sent to the new master of a resource.
func (s *Space) settle(r *resource) {
	s.resolveCrossedConversions(r)
	for q := converting; q <= waiting; q++ {
		s.sort(r, q)
	}

	// The last writer may have left. The value block is known to be the latest only if a holder has
	// excluded writers ever since it read the value.
	if r.state&proven == 0 && !mutation.Off(mutation.LockDoubtsValues) {
		s.markValueSuspect(r)
	}
	r.state &^= proven
}

// sort restores the order that a queue had on the previous master.
func (s *Space) sort(r *resource, q queue) {
	var all []uint32
	for i := r.queues[q-granted].head; i != 0; i = s.locks.at(i).next {
		all = append(all, i)
	}
	slices.SortStableFunc(all, func(a, b uint32) int { return cmp.Compare(s.locks.at(a).place, s.locks.at(b).place) })
	for _, i := range all {
		s.pull(r, s.locks.at(i))
	}
	last := uint64(0)
	for _, i := range all {
		l := s.locks.at(i)
		l.place = max(l.place, last+1) // with HeadQue, positions may have been issued twice
		last = l.place
		f := l.flags
		l.flags &^= HeadQue
		s.push(r, i, l, q)
		l.flags = f
	}
}

// resolveCrossedConversions determines which conversions between PR and CW had been granted when
// the master was lost. Neither mode covers the other, so an owner can neither keep the old mode nor
// assume the new one. The answer is inferred from other locks that are compatible with only one of
// the two modes.
func (s *Space) resolveCrossedConversions(r *resource) {
	held := func(do func(i uint32, l *lock, other Mode)) {
		for _, q := range r.queues[:2] {
			for i := q.head; i != 0; {
				l := s.locks.at(i)
				next := l.next
				if l.granted == PR || l.granted == CW {
					other := PR + CW - l.granted
					if l.requested == None || l.requested == l.granted ||
						l.requested != other && l.flags&(AltPR|AltCW) == 0 {
						other = None
					}
					do(i, l, other)
				}
				i = next
			}
		}
	}

	// A lock that was not converting certainly holds the mode that it reports. If all locks were
	// converting, the most recent grant shows which mode the others held at that time.
	real, newest := None, uint64(0)
	held(func(_ uint32, l *lock, other Mode) {
		token := l.token
		if other == None {
			token = 1<<64 - 1
		}
		if token >= newest {
			real, newest = l.granted, token
		}
	})
	held(func(i uint32, l *lock, other Mode) {
		if other == real && !mutation.Off(mutation.LockUncrosses) {
			s.crossed(r, i, l, other)
		}
	})

	for i := r.queues[0].head; i != 0; i = s.locks.at(i).next {
		if l := s.locks.at(i); l.peer != 0 {
			l.requested = None // the conversion will be resent
		}
	}
}

// crossed records that the lost master had granted a conversion between PR and CW.
func (s *Space) crossed(r *resource, i uint32, l *lock, to Mode) {
	if l.requested != to {
		l.marks |= AltMode
	}
	l.granted = to
	l.state &^= current
	switch {
	case l.queue == converting:
		s.pull(r, l)
		s.push(r, i, l, granted)
		l.requested, l.token = None, s.next()
		s.complete(i, l, Granted)
	case l.peer != 0: // the owner will resend the conversion
		l.op++
		l.token, l.result = s.next(), Granted
	}
}
