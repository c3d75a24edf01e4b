package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A replica's store fails a flush while no other node can be notified. The store reports no error
// to the next process, which still must not serve as long as another replica has all the data.
func TestFailedFlushIsRemembered(t *testing.T) {
	for _, who := range []string{"a", "b"} {
		t.Run(who, func(t *testing.T) {
			l := newLab(t, 8<<20, core.Options{}, "a", "b")
			n, other := l.node(who), l.node("b")
			if who == "b" {
				other = l.node("a")
			}
			l.write(0, 1)
			l.write(4<<20, 1)
			l.kill(other) // so no peer can be notified
			l.apart = n
			l.fails = func(x *node, act *core.Action) error {
				if x == n && act.Kind == core.Flush && act.Persist == nil {
					clear(n.data[:4096]) // it was only in the cache
					return errStore
				}
				return nil
			}
			l.pass(11 * time.Second)
			l.fails, l.apart = nil, nil
			l.kill(n)
			l.restart(n)
			l.pass(5 * time.Second)
			if s := n.m.State(); s.Role == core.Serving {
				t.Errorf("%s serves a replica that lost a write", who)
			}
			l.restart(other)
			l.pass(5 * time.Second)
			l.join(n) // its stream was closed
			l.pass(5 * time.Second)
			l.equal()
			if got := n.data[0]; got != 1 {
				t.Errorf("the write that was acknowledged is gone: %d", got)
			}
		})
	}
}

// The new primary's disk hangs during reconciliation. Another replica takes over from it too.
func TestPromotedWithADeadDisk(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b", "c")
	b := l.node("b")
	l.write(0, 1)
	l.late = func(n *node, act *core.Action) bool { return n == b && act.Kind == core.Sum }
	l.hold = func(from, _ string, m *core.Message) bool { return from == "a" && m.Type == core.MsgBeacon }
	l.submit(l.node("a"), put(0, 2))
	l.kill(l.node("a"))
	l.hold = nil
	l.pass(20 * time.Second)
	l.serves("c")
}
