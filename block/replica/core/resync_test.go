package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A replica is dropped in the middle of a resync, and a range that it had already received is
// overwritten in its absence. The next resync must copy that range, even if the primary's process
// dies partway.
func TestInterruptedResync(t *testing.T) {
	const x, y = 40 << 20, 50 << 20
	l := newLab(t, 64<<20, core.Options{Copied: 8}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.cut(b)
	l.write(x, 1)
	l.write(y, 1)
	l.hold = func(from, _ string, m *core.Message) bool {
		return from == "b" && m.Type == core.MsgTell && m.Off == y
	}
	a.m.SetResync(256<<10, l.now) // one range at a time
	l.join(b)
	l.pass(500 * time.Millisecond)
	if b.data[x] != 1 || b.data[y] != 0 {
		t.Fatalf("b has x: %d, y: %d; want 1 and 0", b.data[x], b.data[y])
	}
	l.cut(b)
	l.hold = nil
	l.write(x, 2)
	for i := range int64(12) {
		l.write(i*256<<10, 3)
	}
	l.pass(15 * time.Second) // the activity log is now empty, so only the dirty map remains
	died := false
	l.saw = func(n *node, act *core.Action) {
		if n == a && act.Persist != nil && len(act.Persist.Clear) > 0 {
			l.saw, died = nil, true
			if err := a.meta.Apply(act.Persist); err != nil {
				t.Fatal(err)
			}
			l.kill(a)
		}
	}
	l.join(b)
	l.pass(time.Second)
	if !died {
		t.Fatal("no bits were cleared in the middle of the resync")
	}
	l.restart(a)
	l.pass(10 * time.Second)
	l.equal()
}

// A replica is removed and added again just before it joins the in-sync set. The new replica does
// not have the data that the old one received.
func TestReplacedWhileJoining(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b")
	b := l.node("b")
	l.cut(b)
	l.write(0, 1)
	l.write(5<<20, 1)
	l.hold = func(from, _ string, m *core.Message) bool {
		return from == "b" && m.Type == core.MsgTell && m.Kind == core.Flush
	}
	l.join(b)
	l.pass(200 * time.Millisecond)
	if len(l.held) == 0 {
		t.Fatal("b is not joining the in-sync set")
	}
	l.hold = nil
	clear(b.data)
	l.rec.Epoch++
	l.rec.Others = []core.Other{{Node: "b", State: core.NewCopy, Since: l.rec.Epoch}}
	l.deliverRecord()
	l.flow("b", "a")
	l.join(b)
	l.pass(3 * time.Second)
	l.equal()
}

// A chunk that the only good replica cannot read cannot be copied. A replica that is missing it
// stays out of sync until the chunk is readable again.
func TestDamagedChunkIsNotCopied(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b")
	b := l.node("b")
	l.cut(b)
	l.write(0, 1)
	l.write(5<<20, 1)
	sums := 0
	l.fails = func(n *node, act *core.Action) error {
		if n.name == "a" && act.Persist == nil && act.Kind == core.Sum && act.Off == 5<<20 {
			sums++
			return core.ErrMedium
		}
		return nil
	}
	l.join(b)
	l.pass(5 * time.Second)
	if l.rec.InSync("b") || sums == 0 {
		t.Fatalf("b counts as in sync after %d attempts to copy a damaged chunk: %v", sums, l.rec.ISR)
	}
	if sums > 20 {
		t.Errorf("%d attempts in 5 s", sums)
	}
	l.fails = nil
	l.pass(5 * time.Second)
	l.equal()
}

// An acknowledged flush holds on every in-sync replica, so a resynced replica is flushed before it
// is added to the in-sync set.
func TestReturningReplicaIsFlushed(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b")
	b := l.node("b")
	l.cut(b)
	l.write(0, 1)
	l.good(l.submit(l.node("a"), core.Op{Kind: core.Flush}))
	returned := false
	l.lost = func(_ *node, c *core.CAS) bool {
		if c.Config.InSync("b") {
			returned = true
			if len(b.undo) > 0 || b.data[0] != 1 {
				t.Errorf("the record is to name b, which has block 0: %v, and %d writes that are not flushed",
					b.data[0] == 1, len(b.undo))
			}
		}
		return false
	}
	l.join(b)
	l.pass(3 * time.Second)
	if !returned {
		t.Fatal("b does not come back")
	}
	l.equal()
}

// The primary's lease expires while a write is in flight to a replica that is being resynced. The
// same process then serves again, and the replica returns without the write.
func TestWriteUnderWayAtTheEndOfALease(t *testing.T) {
	const x = core.ExtentSize
	l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b", "c")
	a, b := l.node("a"), l.node("b")
	l.cut(b)
	l.write(0, 1)
	a.m.SetResync(0, l.now) // b stays out of sync
	l.join(b)
	l.pass(300 * time.Millisecond)

	l.apart = a
	l.hold = func(from, to string, m *core.Message) bool {
		return from == "c" && m.Type == core.MsgGrant || to == "b" && m.Type == core.MsgWrite
	}
	l.pass(time.Second)
	delete(l.held, [2]string{"c", "a"}) // its acks get through
	l.write(x, 2)
	for end := l.now.Add(5 * time.Second); a.m.State().Role == core.Serving && l.now < end; {
		l.pass(50 * time.Millisecond)
	}
	if s := a.m.State(); s.Role != core.Recovering || !b.up["a"] || b.data[x] != 0 {
		t.Fatalf("the lease has not ended with the write under way: a is %s, b connected %v with %d", s.Role, b.up["a"],
			b.data[x])
	}

	l.cut(b)
	l.apart, l.hold = nil, nil
	l.join(l.node("c"))
	l.deliverRecord()
	l.pass(time.Second)
	l.serves("a")
	a.m.SetResync(1<<20, l.now)
	l.meet()
	l.equal()
}
