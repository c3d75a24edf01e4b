package core_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// logged returns the number of extents in a replica's durable activity log.
func (n *node) logged() int { return len(n.meta.Durable().Active) }

// Each write needs a new extent. However slowly extents are evicted, the log stays small, because
// the writes wait. All of them complete eventually.
func TestLogIsBounded(t *testing.T) {
	for _, slow := range []string{"a", "b"} {
		t.Run("the store of "+slow+" is slow", func(t *testing.T) {
			const extents = 28
			l := newLab(t, extents*core.ExtentSize, core.Options{Extents: 4, MaxExtents: 8}, "a", "b")
			a, b := l.node("a"), l.node("b")
			l.late = func(n *node, act *core.Action) bool {
				return n.name == slow && act.Kind == core.Flush && act.Persist == nil
			}
			var ids []uint64
			for round := range int64(2) {
				for i := range int64(extents) {
					ids = append(ids, l.submit(a, put(i*core.ExtentSize+round*8192, byte(round+1))))
				}
			}
			for range extents {
				if n := a.logged(); n > 8 {
					t.Fatalf("%d extents are in the log of the primary, want at most 8", n)
				}
				if n := b.logged(); n > 16+4 {
					t.Fatalf("%d extents are in the log of the other replica, want at most twice as many", n)
				}
				l.finish(l.node(slow))
			}
			for _, id := range ids {
				l.good(id)
			}
			l.late = nil
			l.finish(l.node(slow))
			l.pass(15 * time.Second)
			if n := a.logged() + b.logged(); n > 0 {
				t.Errorf("%d extents are still in the logs of a volume that is idle", n)
			}
			l.equal()
		})
	}
}

// A new extent enters the log even if every extent in it is written continuously.
func TestColdWriteAmongHotOnes(t *testing.T) {
	l := newLab(t, 16*core.ExtentSize, core.Options{Extents: 4, MaxExtents: 4}, "a", "b")
	a := l.node("a")
	flushes := 0
	l.late = func(n *node, act *core.Action) bool { return n == a && act.Kind == core.Flush && act.Persist == nil }
	hot := func() {
		for i := range int64(4) {
			l.submit(a, put(i*core.ExtentSize, 1))
		}
	}
	hot()
	cold := l.submit(a, put(9*core.ExtentSize, 2))
	for ; flushes < 4; flushes++ {
		hot() // during the flush
		l.finish(a)
	}
	l.good(cold)
}

// Ranges in doubt stay in the log however full it is, and do not delay any write.
func TestWritesWithRangesInDoubt(t *testing.T) {
	l := newLab(t, 20*core.ExtentSize, core.Options{Extents: 2, MaxExtents: 4}, "a", "b", "c")
	b := l.node("b")
	var ids []uint64
	l.hold = func(from, _ string, m *core.Message) bool { return from == "c" && m.Type == core.MsgAck }
	for i := range int64(4) {
		ids = append(ids, l.submit(l.node("a"), put(i*core.ExtentSize, 1)))
	}
	l.kill(b)
	l.restart(b)
	l.hold = nil
	l.flow("c", "a")
	l.pass(3 * time.Second)
	for i := range int64(20) {
		ids = append(ids, l.submit(l.node("a"), put(i*core.ExtentSize+8192, 2)))
		l.pass(50 * time.Millisecond)
	}
	l.pass(15 * time.Second)
	for _, id := range ids {
		l.good(id)
	}
	l.equal()
}

// The last replica continues when its store fails a flush. No extent can be evicted from then on,
// and no write waits.
func TestActivityLogOfAFailedReplica(t *testing.T) {
	l := newLab(t, 16*core.ExtentSize, core.Options{Extents: 2, MaxExtents: 4}, "a", "b")
	a := l.node("a")
	l.cut(l.node("b"))
	l.pass(3 * time.Second)
	l.fails = func(n *node, act *core.Action) error {
		if act.Kind == core.Flush && act.Persist == nil {
			return errStore
		}
		return nil
	}
	for i := range int64(16) {
		l.write(i*core.ExtentSize, 1)
	}
	// The next flush must fail, even though the store might report success.
	l.fails = nil
	id := l.submit(a, core.Op{Kind: core.Flush})
	if err, ok := l.ended[id]; !ok || err == nil {
		t.Errorf("a flush behind one that failed: answered %v, error %v; want an error", ok, err)
	}
}

// When the last replica cannot write its metadata, the client's write fails.
func TestLogCannotBeWritten(t *testing.T) {
	for _, others := range []bool{false, true} {
		t.Run(fmt.Sprint("others in sync: ", others), func(t *testing.T) {
			l := newLab(t, 6*core.ExtentSize, core.Options{}, "a", "b")
			a, b := l.node("a"), l.node("b")
			if !others {
				l.cut(b)
				l.pass(3 * time.Second)
			}
			l.write(0, 1)
			l.fails = func(n *node, act *core.Action) error {
				if n == a && act.Persist != nil {
					return errStore
				}
				return nil
			}
			id := l.submit(a, put(20<<20, 2))
			if err, ok := l.ended[id]; !ok || err == nil {
				t.Fatalf("answered %v, error %v; want an error", ok, err)
			}
			l.pass(5 * time.Second)
			if others {
				l.serves("b")
				return
			}
			l.write(4096, 2)
			id = l.submit(a, put(20<<20, 2))
			if err, ok := l.ended[id]; !ok || err == nil {
				t.Errorf("the second one: answered %v, error %v; want an error", ok, err)
			}
		})
	}
}

// When a full store fails a flush, any earlier write may be lost. Once it has space again, the
// replica must be compared wherever it was written.
func TestFullStoreLosesAFlush(t *testing.T) {
	l := newLab(t, 6*core.ExtentSize, core.Options{}, "a", "b")
	b := l.node("b")
	l.write(0, 1)
	l.write(8<<20, 1)
	l.pass(time.Second)
	l.fails = func(n *node, act *core.Action) error {
		if n == b && act.Kind == core.Flush && act.Persist == nil {
			clear(b.data[8<<20:][:4096]) // it was only in the cache
			return fmt.Errorf("thin pool: %w", core.ErrNoSpace)
		}
		return nil
	}
	l.good(l.submit(l.node("a"), core.Op{Kind: core.Flush}))
	l.fails = nil
	l.join(b)
	l.pass(15 * time.Second)
	l.join(b)
	l.pass(15 * time.Second)
	l.equal()
}

// A write whose extent could not be logged never reaches the store, even if it gets its range lock later.
func TestUnloggedWriteStaysOutOfTheStore(t *testing.T) {
	l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b")
	a, b := l.node("a"), l.node("b")
	const last = core.ExtentSize - 4096
	l.write(last, 1)
	l.hold = func(from, _ string, _ *core.Message) bool { return from == "b" }
	l.late = func(n *node, act *core.Action) bool { return n == b && act.Kind == core.Write }
	l.fails = func(n *node, act *core.Action) error {
		if n == b && act.Persist != nil {
			return errStore
		}
		return nil
	}
	for i, length := range []int64{4096, 8192} {
		b.m.Receive(a.name, &core.Message{Type: core.MsgWrite, Epoch: l.rec.Epoch, LSN: core.LSN{Epoch: l.rec.Epoch, N: uint64(2 + i)},
			Kind: core.Write, Off: last, Len: length, Data: append(fill(2), fill(2)...)[:length]}, l.now)
	}
	l.settle()
	l.late = nil
	l.finish(b)
	if b.data[last] != 2 || b.data[core.ExtentSize] != 0 {
		t.Errorf("the logged block holds %d and the unlogged one %d, want 2 and 0", b.data[last], b.data[core.ExtentSize])
	}
}
