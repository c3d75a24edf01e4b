package target

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"
)

// drainingVolume tracks the commands of a volume that a reconfiguration aborted and that may still
// be in its backend.
type drainingVolume struct {
	waits  int
	done   chan struct{}
	ranges *rangeQueue
}

// beginDrain marks the unit's volume as draining and adds one to all, until done is called.
func (s *Server) beginDrain(u *logicalUnit, all *sync.WaitGroup) (done func()) {
	all.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	d := s.draining[u.volume]
	if d == nil {
		d = &drainingVolume{ranges: u.ranges, done: make(chan struct{})}
		s.draining[u.volume] = d
	}
	d.waits++
	return func() {
		defer all.Done()
		s.mu.Lock()
		defer s.mu.Unlock()
		if d.waits--; d.waits == 0 {
			delete(s.draining, u.volume)
			close(d.done)
		}
	}
}

// Draining returns the sorted volumes whose backends may still have commands that a reconfiguration
// aborted.
func (s *Server) Draining() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.draining))
}

// busyUnits returns the logical units on which the session has commands.
func (s *session) busyUnits() (out []*logicalUnit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.tasks {
		if t.lu != nil && !slices.Contains(out, t.lu) {
			out = append(out, t.lu)
		}
	}
	return out
}

// Oldest returns, by volume, for how long its oldest command has been in the backend. The time
// counts from the first call that finds the command there, so commands pay nothing for it; call it
// regularly. A command that works in pieces counts from its latest piece.
func (s *Server) Oldest() map[string]time.Duration {
	now, ages := s.now(), map[string]time.Duration{}
	for volume, b := range s.oldestBatches(now) {
		ages[volume] = time.Duration(now - b.seen)
	}
	return ages
}

// batch describes the commands of a volume that were first found in the backend at the same time.
type batch struct {
	seen  int64
	count int
}

// stallTracker remembers since when the oldest batch of each volume has been unchanged.
type stallTracker struct {
	mu    sync.Mutex
	since map[stall]int64
}

type stall struct {
	volume string
	oldest batch
}

// Stalled returns, by volume, for how long none of its oldest commands has left the backend. Unlike the
// result of Oldest, that time stays short while a deep queue is moving. Call it regularly.
func (s *Server) Stalled() map[string]time.Duration {
	s.stalls.mu.Lock()
	defer s.stalls.mu.Unlock()
	now, times, next := s.now(), map[string]time.Duration{}, map[stall]int64{}
	for volume, b := range s.oldestBatches(now) {
		key := stall{volume, b}
		next[key] = cmp.Or(s.stalls.since[key], now)
		times[volume] = time.Duration(now - next[key])
	}
	s.stalls.since = next
	return times
}

// oldestBatches returns the oldest batch of each volume that has commands in the backend.
func (s *Server) oldestBatches(now int64) map[string]batch {
	oldest := map[string]batch{}
	for _, x := range s.list() {
		x.mu.Lock()
		for _, t := range x.tasks {
			u := t.backend()
			if u == nil {
				continue
			}
			if t.seen == 0 {
				t.seen = now
			}
			switch b := oldest[u.volume]; {
			case b.count == 0 || t.seen < b.seen:
				oldest[u.volume] = batch{t.seen, 1}
			case t.seen == b.seen:
				oldest[u.volume] = batch{b.seen, b.count + 1}
			}
		}
		x.mu.Unlock()
	}
	return oldest
}

// backend returns the unit whose backend the task waits for, or nil. s.mu is held.
func (t *task) backend() *logicalUnit {
	switch {
	case t.state != stateRun || t.lu == nil:
		return nil
	case t.inPieces:
		return t.calling
	case t.h.unlocked || t.isReservationCommand(): // these take long by design, or wait for the cluster
		return nil
	}
	return t.lu
}

// waitFor records that the task begins a call to the backend of u, or with nil that it is in none.
func (t *task) waitFor(u *logicalUnit) {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	t.inPieces, t.calling, t.seen = true, u, 0
}

// holdUntilDrained holds g until no earlier unit of the volume has a command in the backend.
func (s *Server) holdUntilDrained(g *group, volume string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if d := s.draining[volume]; d != nil {
		g.hold()
		s.wg.Go(func() {
			<-d.done
			g.release()
		})
	}
}
