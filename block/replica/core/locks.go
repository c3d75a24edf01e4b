package core

import "github.com/blockhouse-san/blockhouse/internal/env"

// taskQueue orders the operations in progress by their ranges.
type taskQueue struct {
	locks    rangeLocks // locks contains every task that holds or waits for its range lock
	runnable []*task    // runnable lists the tasks that have acquired their lock but have not run yet
	pool     []*task    // pool holds finished tasks for reuse
}

// task is an operation in progress: an Op on the primary, a write received by a secondary, or a
// range being copied. All of them share one struct so that tasks can be pooled (Member.freeTask)
// and the write path does not allocate.
type task struct {
	span
	run func(*Member, *task) // called when the range lock is acquired

	kind           Kind
	flags          uint8
	data           []byte
	op             uint64   // Op.ID, or 0 if no Answer is expected
	joined         []uint64 // further Ops that a flush completes
	seq            uint64   // of the beacon that confirms a read; for a flush, see flushState.covered
	from           *peer    // sender, on a secondary
	lsn            LSN
	at             env.Boot // when it was sent to the replicas
	pendingExtents int32    // extents that are not in the activity log yet
	tries          uint8    // number of repairs so far for this read or write
	replicas       uint8    // number of replicas that a Verify compares
	predicted      bool     // the primary has added FUA in place of the host's next flush
	stale          bool     // the local data has changed, so the comparison may be outdated
	unequal        bool     // only some replicas may have applied a write to the range
	unrepairable   bool     // a repair found no replica that can read some part of the range

	sent, acks uint64 // bit sets of replicas
	refusedBy  uint64 // replicas that refused the write without failing
	partial    uint64 // subset of full that reported ErrPartialWrite; the rest are out of space
	repeated   bool   // another task repeats the write and completes this one
	err        error  // error with which the local store refused the write
	inStore    bool   // an Action is in progress, so data is in use
	answered   bool   // the client has its status and the range is unlocked
	fullyAcked bool   // every replica that was sent the write has acknowledged it
	locked     bool   // holds the range lock
	canceled   bool   // belongs to an earlier term or stream and is not continued
	then       func(ok bool)
	cut        *Cut      // result of a Snap
	watch      *dirtyMap // the map of a resync whose task may be parked, or nil
}

// span is a locked or requested range, and a node of the treap that orders all spans by offset. A
// new span waits for earlier overlapping spans if either of the two is exclusive. Overlapping
// writes are therefore applied in arrival order on every replica.
type span struct {
	off, end    int64
	max         int64 // highest end in this subtree
	left, right *task
	prio        uint32
	excl        bool
	ahead       bool // was queued ahead of the waiting tasks (addAhead)
	waits       int32
	after       []*task // tasks that wait for this one
}

// rangeLocks is the range lock of a volume. An operation costs O(log n) plus the number of
// overlaps.
type rangeLocks struct {
	root *task
	rnd  uint32
	n    int
}

func (t *task) updateMax() {
	t.max = t.end
	if t.left != nil {
		t.max = max(t.max, t.left.max)
	}
	if t.right != nil {
		t.max = max(t.max, t.right.max)
	}
}

func (s *span) whole() Range { return Range{s.off, s.end - s.off} }

// split divides a tree into the spans that start before off and the rest.
func split(t *task, off int64) (l, r *task) {
	switch {
	case t == nil:
		return nil, nil
	case t.off < off:
		t.right, r = split(t.right, off)
		t.updateMax()
		return t, r
	default:
		l, t.left = split(t.left, off)
		t.updateMax()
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
		l.updateMax()
		return l
	default:
		r.left = merge(l, r.left)
		r.updateMax()
		return r
	}
}

func insert(root, t *task) *task {
	if root == nil || t.prio > root.prio {
		t.left, t.right = split(root, t.off)
		t.updateMax()
		return t
	}
	if t.off <= root.off {
		root.left = insert(root.left, t)
	} else {
		root.right = insert(root.right, t)
	}
	root.updateMax()
	return root
}

// remove deletes t from the tree. It searches both subtrees of a node with the same offset, because
// several reads may share an offset.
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
		root.updateMax()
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

// add queues t for its range and reports whether it acquired the lock immediately.
func (l *rangeLocks) add(t *task) bool {
	overlaps(l.root, t)
	return l.insert(t)
}

// addAhead queues the writer t behind the tasks that hold part of its range or were also added by
// addAhead, and ahead of all others. It reports whether t acquired the lock immediately.
func (l *rangeLocks) addAhead(t *task) bool {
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

func (l *rangeLocks) insert(t *task) bool {
	// A deterministic xorshift balances the tree as well as real randomness would.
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

// drop unlocks the range of t and appends to free the tasks that have now acquired their ranges.
func (l *rangeLocks) drop(t *task, free []*task) []*task {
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
