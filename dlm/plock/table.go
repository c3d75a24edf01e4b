// Package plock manages the POSIX (fcntl) locks of a gfs2 filesystem that several hosts have
// mounted. The kernel passes these locks to user space through /dev/misc/dlm_plock. Unlike
// dlm_controld, which replicated every lock to all nodes, this package has one master node grant
// the locks of a lockspace, and each node records its own locks. After a membership change, the
// master, whether old or new, rebuilds the lock table from the owners. The locks of failed nodes
// disappear because no node claims them.
//
// Core makes the decisions and is pure, and Service runs it. Package dlm/control handles the DLM
// membership changes.
package plock

import (
	"math"
	"slices"
)

// Owner is the owner of a lock: a process, or an open file (OFD lock), on a node.
type Owner struct {
	Node int32
	ID   uint64
}

// Range is a lock on the bytes from Start to End of a file, inclusive.
type Range struct {
	Start, End uint64
	Ex         bool // a write lock
	Owner      Owner
	PID        uint32
}

func (r *Range) overlaps(start, end uint64) bool { return r.Start <= end && start <= r.End }

// file holds the locks of one inode, unordered. The locks of one owner do not overlap.
type file []Range

// conflict returns a lock that conflicts with r, or nil. If there are several, it returns the one
// with the lowest start, as fcntl(F_GETLK) does on Linux.
func (f file) conflict(r *Range) *Range {
	var out *Range
	for i := range f {
		o := &f[i]
		if o.Owner != r.Owner && (o.Ex || r.Ex) && o.overlaps(r.Start, r.End) && (out == nil || o.Start < out.Start) {
			out = o
		}
	}
	return out
}

// clear removes a byte range from an owner's locks, and splits locks that extend beyond the range.
func (f file) clear(o Owner, start, end uint64) file {
	var rest []Range
	f = slices.DeleteFunc(f, func(r Range) bool {
		if r.Owner != o || !r.overlaps(start, end) {
			return false
		}
		if r.Start < start {
			l := r
			l.End = start - 1
			rest = append(rest, l)
		}
		if r.End > end {
			h := r
			h.Start = end + 1
			rest = append(rest, h)
		}
		return true
	})
	return append(f, rest...)
}

// set adds a lock, which replaces the owner's existing locks in that range. Adjacent locks of the
// same type are merged, as F_GETLK shows them.
func (f file) set(r Range) file {
	f = f.clear(r.Owner, r.Start, r.End)
	f = slices.DeleteFunc(f, func(o Range) bool {
		switch {
		case o.Owner != r.Owner || o.Ex != r.Ex:
			return false
		case o.End != math.MaxUint64 && o.End+1 == r.Start:
			r.Start = o.Start
			return true
		case r.End != math.MaxUint64 && r.End+1 == o.Start:
			r.End = o.End
			return true
		}
		return false
	})
	return append(f, r)
}
