package target

import "github.com/blockhouse-san/blockhouse/scsi"

// countNoSpace counts a command that has failed because its backing store is full.
func (t *task) countNoSpace(o *outcome) {
	if t.ent != nil && o.sense != nil && o.sense.Code == scsi.ASCSpaceAllocationFailed {
		t.ent.stats.noSpace.Add(1)
	}
}

// NoSpace returns how many commands have failed because a backing store was full, by volume UUID. It
// omits the volumes without such a failure.
func (s *Server) NoSpace() map[string]uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := map[string]uint64{}
	for _, l := range s.stats {
		if n := l.noSpace.Load(); n > 0 {
			out[l.volume] += n
		}
	}
	return out
}
