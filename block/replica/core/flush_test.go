package core_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A replica is dropped while a flush request to it is outstanding, and is in sync again before that
// flush completes. The request must be resent.
func TestFlushIncludesRejoinedReplica(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.write(0, 1)
	slow := false
	l.late = func(n *node, act *core.Action) bool {
		if n != a || act.Persist != nil || act.Kind != core.Flush || slow {
			return false
		}
		slow = true
		return true
	}
	l.hold = func(from, _ string, m *core.Message) bool { return from == "b" && m.Type == core.MsgTell }
	id := l.submit(a, core.Op{Kind: core.Flush})
	if _, ended := l.ended[id]; ended || !slow || len(l.held) != 1 {
		t.Fatal("the flush does not wait for both replicas")
	}
	l.hold = nil
	l.cut(b)
	l.join(b)
	l.pass(500 * time.Millisecond)
	if !l.rec.InSync("b") || l.rec.Epoch < 3 {
		t.Fatalf("b did not leave and come back: %+v", l.rec)
	}
	l.finish(a)
	l.pass(time.Second)
	l.good(id)
}

// A flush that fails after its term has ended counts like any other failed flush.
func TestFlushFailsAfterItsTerm(t *testing.T) {
	for _, anew := range []bool{false, true} {
		t.Run(fmt.Sprint("its process restarts: ", anew), func(t *testing.T) {
			l := newLab(t, 8<<20, core.Options{}, "a", "b")
			a, b := l.node("a"), l.node("b")
			l.write(0, 2)
			flush := func(n *node, act *core.Action) bool { return n == a && act.Kind == core.Flush }
			l.late = flush
			l.submit(a, core.Op{Kind: core.Flush})
			l.apart = a
			l.kill(b)
			l.pass(3 * time.Second) // the lease ends
			l.fails = func(n *node, act *core.Action) error {
				if !flush(n, act) {
					return nil
				}
				a.loseMetadata()
				return errStore
			}
			l.finish(a)
			l.apart, l.late, l.fails = nil, nil, nil
			if anew {
				l.kill(a)
				l.restart(a)
			}
			l.restart(b)
			l.meet()
			p := l.node(l.rec.Primary)
			l.serves(p.name)
			if p.data[0] != 2 || b.data[0] != 2 {
				t.Errorf("%s serves %d, and b has %d; 2 was acknowledged", p.name, p.data[0], b.data[0])
			}
		})
	}
}
