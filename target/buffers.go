package target

// The commands of all volumes share Options.MaxBuffered. A volume whose disk hangs, or whose
// commands wait for a rate limit, must not take the buffers of the others.
const (
	// smallCommand is the size up to which a command always gets its buffer.
	smallCommand = 64 << 10
	// guaranteedShare is the divisor of MaxBuffered that gives what a volume may always hold.
	guaranteedShare = 256
)

// reserve takes n bytes of the budget for the task's data, and reports whether it got them. A
// volume's only command always gets them. A volume with several commands may hold as much as is
// left for the others, so at most half.
func (t *task) reserve(n int64) bool {
	s := t.s.srv
	own, free := t.lu.buffered.Add(n), s.opt.MaxBuffered-s.buffered.Add(n)
	t.held, t.heldBy = t.held+n, t.lu
	if n <= smallCommand || own == n || own <= s.opt.MaxBuffered/guaranteedShare || free >= 0 && own-n <= free {
		return true
	}
	t.unreserve(n)
	return false
}

// unreserve returns n of the bytes that the task holds.
func (t *task) unreserve(n int64) {
	if n > 0 {
		t.held -= n
		t.heldBy.buffered.Add(-n)
		t.s.srv.buffered.Add(-n)
	}
}
