package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// Disks that are all equally slow cause no failover, lose no replica and are not reported.
func TestEquallySlowDisks(t *testing.T) {
	for name, c := range map[string]struct {
		service time.Duration
		depth   int
	}{
		"256 writes at 150 IOPS": {time.Second / 150, 256},
		"256 writes at 20 IOPS":  {time.Second / 20, 256},
		"6 s for each operation": {6 * time.Second, 1},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, 8<<20, core.Options{}, "a", "b", "c")
			d := newQueuedDisks(l, func(node string, _ *core.Action) time.Duration {
				return c.service + c.service*time.Duration(node[0]-'a')/10
			})
			epoch := l.rec.Epoch
			if d.run(40*time.Second, c.depth, d.nextWrite)*d.run(20*time.Second, c.depth, d.nextCommit) == 0 {
				t.Error("the host makes no progress")
			}
			if l.expect(3); l.rec.Epoch != epoch {
				t.Errorf("wrong outcome: the record has changed to %+v", l.rec)
			}
		})
	}
}

// Two busy hard disks stay in sync next to a much faster primary.
func TestDeepQueueOnTheSecondaries(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b", "c")
	d := newQueuedDisks(l, func(node string, _ *core.Action) time.Duration {
		return map[string]time.Duration{"a": time.Microsecond, "b": 10 * time.Millisecond, "c": 10 * time.Millisecond}[node]
	})
	epoch := l.rec.Epoch
	d.run(30*time.Second, 256, d.nextWrite)
	if l.expect(3); l.rec.Epoch != epoch {
		t.Errorf("wrong outcome: the record has changed to %+v", l.rec)
	}
}

// A secondary drains its queue before it promises a new epoch, which takes longer than a lease.
func TestNewEpochBehindADeepQueue(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b", "c")
	d := newQueuedDisks(l, func(string, *core.Action) time.Duration { return 15 * time.Millisecond })
	d.run(10*time.Second, 256, d.nextWrite)
	l.rec.Epoch++
	epoch := l.rec.Epoch
	l.deliverRecord()
	d.run(15*time.Second, 256, d.nextWrite)
	if l.expect(3); l.rec.Epoch != epoch {
		t.Errorf("the record has changed to %+v", l.rec)
	}
}

// Only the primary reads, so a queue of reads must not make its disk count as slow or stalled.
func TestDeepQueueOfReads(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b", "c")
	d := newQueuedDisks(l, func(string, *core.Action) time.Duration { return 25 * time.Millisecond })
	d.run(time.Minute, 256, func() core.Op {
		op := d.nextWrite()
		if d.blocks%16 != 0 {
			op.Kind = core.Read
		}
		return op
	})
	l.serves("a")
	l.expect(3)
}

// A disk that completes only a few operations per second does not keep the hosts waiting for its queue.
func TestCrawlingDisk(t *testing.T) {
	for _, crawling := range []string{"a", "b"} {
		slow := ""
		d := slowLab(t, &slow, core.Write, 250*time.Millisecond, "a", "b")
		d.run(time.Second, 128, d.nextWrite)
		slow = crawling
		d.run(10*time.Second, 128, d.nextWrite)
		d.waiting = nil // a failover ends these writes with an error
		if d.run(10*time.Second, 0, nil); d.rec.InSync(crawling) {
			t.Errorf("wrong outcome: the replica on %s is still in sync", crawling)
		}
	}
}

// One write hangs on a secondary while its other writes complete.
func TestOneHungWrite(t *testing.T) {
	for service, limit := range map[time.Duration]time.Duration{
		100 * time.Microsecond: 3 * time.Second,
		time.Second / 150:      20 * time.Second,
	} {
		l := newLab(t, 64<<20, core.Options{}, "a", "b", "c")
		d := newQueuedDisks(l, func(node string, a *core.Action) time.Duration {
			if node == "c" && a.Kind == core.Write && a.Off == 4096 {
				return forever
			}
			return service
		})
		d.run(limit, 200, func() core.Op {
			if op := d.nextWrite(); d.blocks == 1 || op.Off != 4096 {
				return op
			}
			return d.nextWrite()
		})
		l.expect(2)
		l.good(1)
	}
}

// One write hangs on the primary while its other writes complete.
func TestOneHungWriteOnThePrimary(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b", "c")
	a := l.node("a")
	l.late = func(n *node, act *core.Action) bool { return n == a && act.Kind == core.Write && act.Off == 0 }
	l.submit(a, put(0, 1))
	for end := l.now.Add(6 * time.Second); l.now < end; l.pass(50 * time.Millisecond) {
		l.submit(a, put(4096, 2))
	}
	l.serves("b")
}

// Two different operations hang on two replicas. Neither excuses the other indefinitely.
func TestTwoHungOperations(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b")
	a := l.node("a")
	l.late = func(n *node, act *core.Action) bool {
		return n == a && act.Kind == core.Read || n != a && act.Kind == core.Write
	}
	l.submit(a, core.Op{Kind: core.Read, Off: 4096, Len: 4096, Data: fill(0)})
	id := l.submit(a, put(0, 1))
	l.pass(23 * time.Second)
	l.good(id)
}
