package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// The only in-sync replica fails an operation while another replica is joining. The client gets the
// error regardless of what happens to the joining replica, which must not keep the failed write.
func TestFailureWhileJoining(t *testing.T) {
	for _, k := range []core.Kind{core.Flush, core.Write} {
		t.Run(map[core.Kind]string{core.Flush: "flush", core.Write: "write"}[k], func(t *testing.T) {
			for _, lost := range []bool{false, true} {
				l := newLab(t, 8<<20, core.Options{}, "a", "b")
				a, b := l.node("a"), l.node("b")
				l.cut(b)
				l.pass(3 * time.Second)
				l.write(0, 1)
				l.hold = func(from, _ string, m *core.Message) bool {
					return from == "b" && m.Type == core.MsgTell && m.Kind == core.Flush
				}
				l.join(b)
				l.pass(200 * time.Millisecond)
				if len(l.held) == 0 || l.rec.InSync("b") {
					t.Fatal("b is not joining the in-sync set")
				}
				l.hold = nil
				l.fails = func(n *node, act *core.Action) error {
					if n == a && act.Persist == nil && act.Kind == k {
						return errStore
					}
					return nil
				}
				id := l.submit(a, core.Op{Kind: k, Len: 4096, Data: fill(2)})
				l.fails = nil
				if lost {
					l.cut(b)
				} else {
					l.flow("b", "a")
				}
				if err, ok := l.ended[id]; !ok || err == nil {
					t.Errorf("b is lost: %v; answered %v, error %v; want an error", lost, ok, err)
				}
				l.join(b)
				l.pass(5 * time.Second)
				if k == core.Flush { // the store is no longer trusted until a new process starts
					l.serves("b")
					l.kill(a)
					l.restart(a)
				}
				l.pass(5 * time.Second)
				l.equal()
			}
		})
	}
}

// A secondary's store fails a flush that the primary did not request. The primary must be notified
// immediately. Otherwise the secondary's next process, which does not know about the failure, could
// promote the replica.
func TestReplicaReportsItsFailure(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.write(0, 1)
	l.fails = func(n *node, act *core.Action) error {
		if n == b && act.Kind == core.Flush && act.Persist == nil {
			clear(b.data[:4096]) // it was only in the cache
			return errStore
		}
		return nil
	}
	l.pass(11 * time.Second) // until b evicts the extent from its activity log
	if l.rec.InSync("b") {
		t.Fatal("b is still in sync")
	}
	l.fails = nil
	l.kill(a)
	l.kill(b)
	l.restart(b)
	l.pass(5 * time.Second)
	if l.rec.Primary == "b" {
		t.Fatal("b serves a replica that lost a write")
	}
	l.restart(a)
	l.pass(5 * time.Second)
	l.equal()
}

// One of two replicas is lost, and the other fails a write before the record is updated. That
// replica is then the last one and continues to serve. The client gets the error and keeps the rest
// of the data.
func TestLastReplicaKeepsServing(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.write(0, 1)
	l.fails = func(n *node, act *core.Action) error {
		if n == a && act.Persist == nil && act.Kind == core.Write && act.Off == 4096 {
			return errStore
		}
		return nil
	}
	l.apart = a // the change that removes b is delayed
	l.cut(b)
	l.submit(a, put(4096, 2))
	l.apart = nil
	l.rec.Epoch++ // it was committed
	l.rec.ISR, l.rec.Others = []string{"a"}, []core.Other{{Node: "b", State: "stale", Since: l.rec.Epoch}}
	l.deliverRecord()
	l.pass(5 * time.Second)
	l.serves("a")
	l.write(0, 3)
	bad := l.submit(a, put(4096, 2))
	if err, ok := l.ended[bad]; !ok || err == nil {
		t.Errorf("answered %v, error %v; want an error", ok, err)
	}
}

// The primary's disk hangs without an error, and another replica takes over. The hung I/O must
// complete before the old primary is resynced.
func TestPrimaryWithADeadDisk(t *testing.T) {
	for _, k := range []core.Kind{core.Read, core.Write, core.Flush} {
		t.Run(map[core.Kind]string{core.Read: "read", core.Write: "write", core.Flush: "flush"}[k], func(t *testing.T) {
			l := newLab(t, 8<<20, core.Options{}, "a", "b")
			a := l.node("a")
			l.write(0, 1)
			l.late = func(n *node, act *core.Action) bool { return n == a && act.Persist == nil }
			l.submit(a, core.Op{Kind: k, Len: 4096, Data: fill(2)})
			l.pass(4 * time.Second)
			l.serves("a") // it may only be slow
			l.pass(2 * time.Second)
			l.serves("b")
			l.write(0, 3)
			l.join(a)
			l.pass(2 * time.Second)
			if l.rec.InSync("a") {
				t.Error("a counts as in sync while its disk is stalled")
			}
			l.late = nil
			l.finish(a)
			for range 3 {
				l.join(a)
				l.pass(5 * time.Second)
			}
			l.equal()
		})
	}
}
