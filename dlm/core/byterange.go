package core

// byteRange is the byte range [begin, end) that a lock covers. The zero value covers the whole
// resource.
type byteRange struct {
	begin uint64
	end   uint64 // 0 means unbounded
}

// valid reports whether the range can be locked with the given mode and flags. Byte-range locks
// support only NL, PR and EX, and no value block. The value block belongs to the whole resource,
// and recovery could not determine which conversions between PR and CW a failed master had granted.
func (p byteRange) valid(m Mode, f Flags) bool {
	if p == (byteRange{}) {
		return true
	}
	return (p.end == 0 || p.begin < p.end) && (m == NL || m == PR || m == EX) &&
		f&(ValBlk|IvValBlk|AltPR|AltCW|Orphan) == 0
}

// disjoint reports whether two ranges are disjoint, so that their locks cannot conflict.
func (p byteRange) disjoint(o byteRange) bool {
	return p.end != 0 && p.end <= o.begin || o.end != 0 && o.end <= p.begin
}

// firstOverlapping returns the index of the first lock in q that overlaps p, or 0.
func (s *Space) firstOverlapping(q list, p byteRange) uint32 {
	i := q.head
	for i != 0 && s.locks.at(i).part.disjoint(p) {
		i = s.locks.at(i).next
	}
	return i
}
