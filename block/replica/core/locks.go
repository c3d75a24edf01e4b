package core

import "github.com/blockhouse-san/blockhouse/internal/env"

// task is an operation under way: an Op of the primary, a write that a replica took,
// a range that is being copied. It is one struct for all because the path of a write
// allocates nothing: tasks are used again (Member.free).
type task struct {
	span
	run func(*Member, *task) // when the range is its own

	kind    Kind
	flags   uint8
	data    []byte
	op      uint64 // Op.ID; 0: nobody waits for an Answer
	seq     uint64 // of the question, or of the beacon that confirms a read
	from    *peer  // who sent it, on a replica
	lsn     LSN
	at      env.Boot // when it was sent to the members
	cold    int32    // extents that are not in the activity log yet
	tries   uint8    // repairs of a read or a write so far
	stale   bool     // another task has restored a part of its range, so what it has compared may have changed
	nowhere bool     // a repair has found no member that can read a part of the range

	sent, acks uint64 // members, a bit each
	full       uint64 // members that have refused it, and have not failed
	partial    uint64 // those of them that reported ErrPartialWrite; the others have no space
	repeated   bool   // another task repeats it, and ends it
	err        error  // of the own store, which has refused it
	inStore    bool   // an Action of it is under way: its data are in use
	answered   bool   // the client has its status, the range is free
	over       bool   // everybody who got it has it
	owned      bool   // the range is its own
	dead       bool   // of a former term or stream: nothing more comes of it
	then       func(ok bool)
}

// span is a range of the range lock, and a node of the treap that holds them all by
// offset. Whoever comes waits for those before it that overlap, if one of the two
// writes: so overlapping writes happen in the order of their arrival on every member.
type span struct {
	off, end    int64
	max         int64 // highest end below this node
	left, right *task
	prio        uint32
	excl        bool
	ahead       bool // it has overtaken those that waited (addAhead)
	waits       int32
	after       []*task // who waits for this one
}

// locks is the range lock of a volume: O(log n) and what overlaps.
type locks struct {
	root *task
	rnd  uint32
	n    int
}

func (t *task) fix() {
	t.max = t.end
	if t.left != nil {
		t.max = max(t.max, t.left.max)
	}
	if t.right != nil {
		t.max = max(t.max, t.right.max)
	}
}

func (s *span) whole() Range { return Range{s.off, s.end - s.off} }

// split cuts a tree into what begins before off, and the rest.
func split(t *task, off int64) (l, r *task) {
	switch {
	case t == nil:
		return nil, nil
	case t.off < off:
		t.right, r = split(t.right, off)
		t.fix()
		return t, r
	default:
		l, t.left = split(t.left, off)
		t.fix()
		return l, t
	}
}

func merge(l, r *task) *task {
	switch {
	case l == nil:
		return r
	case r == nil:
		return l
	case l.prio > r.prio:
		l.right = merge(l.right, r)
		l.fix()
		return l
	default:
		r.left = merge(l, r.left)
		r.fix()
		return r
	}
}

func insert(root, t *task) *task {
	if root == nil || t.prio > root.prio {
		t.left, t.right = split(root, t.off)
		t.fix()
		return t
	}
	if t.off <= root.off {
		root.left = insert(root.left, t)
	} else {
		root.right = insert(root.right, t)
	}
	root.fix()
	return root
}

// remove looks on both sides of equal offsets: several reads may share one.
func remove(root, t *task) (*task, bool) {
	if root == nil || root.max < t.end {
		return root, false
	}
	if root == t {
		return merge(t.left, t.right), true
	}
	found := false
	if t.off <= root.off {
		root.left, found = remove(root.left, t)
	}
	if !found && t.off >= root.off {
		root.right, found = remove(root.right, t)
	}
	if found {
		root.fix()
	}
	return root, found
}

func overlaps(n, t *task) {
	for n != nil && n.max > t.off {
		overlaps(n.left, t)
		if n.off >= t.end {
			return
		}
		if n.end > t.off && (n.excl || t.excl) {
			n.after = append(n.after, t)
			t.waits++
		}
		n = n.right
	}
}

// add queues t for its range and tells whether it has it at once.
func (l *locks) add(t *task) bool {
	overlaps(l.root, t)
	return l.insert(t)
}

// addAhead queues t, a writer, behind those that hold a part of its range or were added in the same
// way, and ahead of all others. It reports whether t has the range at once.
func (l *locks) addAhead(t *task) bool {
	t.ahead = true
	each(l.root, func(n *task) {
		first, second := n, t
		if n.waits > 0 && !n.ahead {
			first, second = t, n
		}
		if n.off < t.end && t.off < n.end {
			first.after = append(first.after, second)
			second.waits++
		}
	})
	return l.insert(t)
}

func (l *locks) insert(t *task) bool {
	// A xorshift balances the tree as well as chance would.
	if l.rnd == 0 {
		l.rnd = 2463534242
	}
	l.rnd ^= l.rnd << 13
	l.rnd ^= l.rnd >> 17
	l.rnd ^= l.rnd << 5
	t.prio = l.rnd
	l.root = insert(l.root, t)
	l.n++
	return t.waits == 0
}

// drop frees the range of t and gives those who have theirs now.
func (l *locks) drop(t *task, free []*task) []*task {
	var found bool
	if l.root, found = remove(l.root, t); !found {
		return free
	}
	l.n--
	t.left, t.right = nil, nil
	for i, w := range t.after {
		t.after[i] = nil
		if w.waits--; w.waits == 0 {
			free = append(free, w)
		}
	}
	t.after = t.after[:0]
	return free
}

func each(t *task, f func(*task)) {
	if t != nil {
		each(t.left, f)
		f(t)
		each(t.right, f)
	}
}
