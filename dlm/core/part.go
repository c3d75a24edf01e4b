package core

// part is the byte range [begin, end) that a lock covers. The zero value covers the whole resource.
type part struct {
	begin uint64
	end   uint64 // 0 means unbounded
}

// valid reports whether the range can be locked with the given mode and flags. Byte-range locks
// support only NL, PR and EX, and no value block. The value block belongs to the whole resource,
// and recovery could not determine which conversions between PR and CW a failed master had granted.
func (p part) valid(m Mode, f Flags) bool {
	if p == (part{}) {
		return true
	}
	return (p.end == 0 || p.begin < p.end) && (m == NL || m == PR || m == EX) &&
		f&(ValBlk|IvValBlk|AltPR|AltCW|Orphan) == 0
}

// apart reports whether two ranges are disjoint, so that their locks cannot conflict.
func (p part) apart(o part) bool {
	return p.end != 0 && p.end <= o.begin || o.end != 0 && o.end <= p.begin
}

// first returns the index of the first lock in q that overlaps p, or 0.
func (s *Space) first(q list, p part) uint32 {
	i := q.head
	for i != 0 && s.locks.at(i).part.apart(p) {
		i = s.locks.at(i).next
	}
	return i
}
