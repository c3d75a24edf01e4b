package core

import "fmt"

// Check returns an error if an internal invariant is violated. It is meant for tests and for fault
// reports.
func (s *Space) Check() error {
	seen := 0
	for i := uint32(1); i <= s.resources.used; i++ {
		r := s.resources.at(i)
		for q, at := range r.queues {
			before := uint32(0)
			for j := at.head; j != 0; j = s.locks.at(j).next {
				l := s.locks.at(j)
				if l.res != i || l.queue != granted+queue(q) || l.prev != before {
					return fmt.Errorf("lock %d of resource %q is linked incorrectly in its queue", j, s.name(r))
				}
				before = j
				seen++
			}
			if at.tail != before {
				return fmt.Errorf("a queue of resource %q has a wrong tail pointer", s.name(r))
			}
		}
		if s.stage == running && r.master == s.node {
			if err := s.checkMaster(r); err != nil {
				return err
			}
		}
	}

	if seen != s.locks.live() {
		return fmt.Errorf("%d locks are allocated, but %d are in queues", s.locks.live(), seen)
	}
	return nil
}

// checkMaster verifies that the granted modes are compatible, that the queues are in order, and
// that no grantable request waits at the head of a queue.
func (s *Space) checkMaster(r *resource) error {
	for i := r.queues[3].head; i != 0; i = s.locks.at(i).next {
		if s.locks.at(i).state&sent == 0 { // otherwise the ex-master's redirect is on its way
			return fmt.Errorf("resource %q: a request was never sent to the master", s.name(r))
		}
	}
	for _, q := range r.queues[:2] {
		for i := q.head; i != 0; i = s.locks.at(i).next {
			l := s.locks.at(i)
			if s.excludes(r.queues[0], i, l.granted) || s.excludes(r.queues[1], i, l.granted) {
				return fmt.Errorf("resource %q is granted in mode %v and in a conflicting mode", s.name(r), l.granted)
			}
		}
	}
	for _, q := range r.queues[1:3] {
		if i := q.head; i != 0 && s.grantable(r, i, s.locks.at(i), false) {
			return fmt.Errorf("resource %q: a request for mode %v is waiting although it could be granted",
				s.name(r), s.locks.at(i).requested)
		}
		for i := q.head; i != 0; i = s.locks.at(i).next {
			if l := s.locks.at(i); l.next != 0 && s.locks.at(l.next).place <= l.place {
				return fmt.Errorf("resource %q: a queue is out of order", s.name(r))
			}
		}
	}
	return nil
}
