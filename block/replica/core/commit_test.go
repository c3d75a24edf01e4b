package core_test

import (
	"errors"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

var flushOp = core.Op{Kind: core.Flush}

// syncCounts counts the flushes and the writes with FUA on the replica of one node.
type syncCounts struct{ flushes, durable int }

func (l *lab) countSyncs(name string) *syncCounts {
	c := &syncCounts{}
	l.saw = func(n *node, a *core.Action) {
		switch {
		case n.name != name:
		case a.Kind == core.Flush:
			c.flushes++
		case a.Flags&core.FUA != 0:
			c.durable++
		}
	}
	return c
}

// commits writes and flushes n times on the primary.
func (l *lab) commits(n int) {
	l.t.Helper()
	for i := range n {
		l.write(int64(i)*4096, byte(i))
		l.good(l.submit(l.node(l.rec.Primary), flushOp))
	}
}

// All flushes that arrive during one flush share the next, and get its result.
func TestFlushesShareTheNextOne(t *testing.T) {
	for name, failure := range map[string]error{"success": nil, "failure": errStore} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, 8<<20, core.Options{}, "a")
			a, syncs := l.node("a"), l.countSyncs("a")
			l.late = func(_ *node, act *core.Action) bool { return act.Kind == core.Flush }
			first := l.submit(a, flushOp)
			var later []uint64
			for i := range int64(15) {
				l.write(i*4096, 1)
				later = append(later, l.submit(a, flushOp))
			}
			l.finish(a)
			l.good(first)
			if _, ended := l.ended[later[0]]; ended {
				t.Fatal("a flush has ended with the one that began before its write")
			}
			l.fails = func(_ *node, act *core.Action) error {
				if act.Kind == core.Flush {
					return failure
				}
				return nil
			}
			l.finish(a)
			for _, id := range later {
				if err, ended := l.ended[id]; !ended || !errors.Is(err, failure) {
					t.Errorf("flush %d: answered %v, error %v", id, ended, err)
				}
			}
			if syncs.flushes != 2 {
				t.Errorf("16 flushes have reached the store as %d, want 2", syncs.flushes)
			}
		})
	}
}

func TestBatchedFlushesBeginTogether(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b")
	a, syncs := l.node("a"), l.countSyncs("b")
	first := l.submit(a, core.Op{Kind: core.Flush, Batched: true})
	second := l.submit(a, core.Op{Kind: core.Flush, Batched: true})
	a.m.Push()
	l.settle()
	l.good(first)
	l.good(second)
	if syncs.flushes != 1 {
		t.Errorf("a batch has caused %d flushes", syncs.flushes)
	}
}

// A steady committer needs one round trip, unless the replicas must take part in each flush.
func TestCommitsNeedNoFlush(t *testing.T) {
	for name, c := range map[string]struct {
		o     core.Options
		nodes []string
		want  syncCounts
	}{
		"trusted clocks": {core.Options{SkipFlushes: true}, []string{"b", "a"}, syncCounts{durable: 20}},
		"pauses":         {core.Options{SkipFlushes: true, ConfirmReads: true}, []string{"b", "a"}, syncCounts{flushes: 20}},
		"not allowed":    {core.Options{}, []string{"b", "a"}, syncCounts{flushes: 20}},
		"sole replica":   {core.Options{SkipFlushes: true}, []string{"a"}, syncCounts{flushes: 20}},
	} {
		l := newLab(t, 8<<20, c.o, c.nodes...)
		l.commits(10)
		syncs := l.countSyncs("a")
		l.commits(20)
		if *syncs != c.want {
			t.Errorf("%s: 20 commits have caused %+v, want %+v", name, *syncs, c.want)
		}
	}
}

// Whatever may leave a write in a cache ends the skipping of flushes.
func TestFlushAfterAnInterruption(t *testing.T) {
	for name, interrupt := range map[string]func(*lab){
		"two writes": func(l *lab) { l.write(0, 1); l.write(4096, 1) },
		"zeroes":     func(l *lab) { l.good(l.submit(l.node("a"), core.Op{Kind: core.Zero, Len: 4096})) },
		"discard":    func(l *lab) { l.good(l.submit(l.node("a"), core.Op{Kind: core.Unmap, Len: 4096})) },
		"a replica returns": func(l *lab) {
			l.cut(l.node("c"))
			l.join(l.node("c"))
			l.pass(2 * time.Second)
		},
	} {
		l := newLab(t, 8<<20, core.Options{SkipFlushes: true}, "a", "b", "c")
		l.commits(10)
		interrupt(l)
		syncs := l.countSyncs("b")
		l.good(l.submit(l.node("a"), flushOp))
		if syncs.flushes != 1 {
			t.Errorf("%s: the next flush has caused %d flushes of a secondary", name, syncs.flushes)
		}
	}
}

// A disk with slow syncs is found even though it receives no flushes.
func TestSlowSyncsWithoutFlushes(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{SkipFlushes: true}, "a", "b", "c")
	d := newQueuedDisks(l, func(node string, a *core.Action) time.Duration {
		if node == "c" && (a.Kind == core.Flush || a.Flags&core.FUA != 0) {
			return 400 * time.Millisecond
		}
		return time.Millisecond
	})
	d.run(16*time.Second, 1, d.nextCommit)
	d.expect(2, "c")
	if got := l.node("a").m.State().SlowDisks[0]; !got.Flushes {
		t.Errorf("the slow disk is %+v", got)
	}
}

// A write that replaces a flush may take as long as that flush.
func TestOneSlowSyncDropsNoReplica(t *testing.T) {
	for delay, inSync := range map[time.Duration]int{4 * time.Second: 2, 6 * time.Second: 1} {
		l := newLab(t, 8<<20, core.Options{SkipFlushes: true}, "a", "b")
		l.commits(10)
		l.late = func(n *node, a *core.Action) bool { return n.name == "b" && a.Flags&core.FUA != 0 }
		l.submit(l.node("a"), put(0, 1))
		l.pass(delay)
		if len(l.node("b").pending) != 1 || len(l.rec.ISR) != inSync {
			t.Errorf("after a sync of %v, in sync are %v", delay, l.rec.ISR)
		}
	}
}
