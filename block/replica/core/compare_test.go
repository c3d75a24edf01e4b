package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A verification changes the primary's replica while a third replica is being resynced from it. The
// ranges that the third replica has already received must be compared again.
func TestVerifyDuringRejoin(t *testing.T) {
	for name, k := range map[string]core.Kind{"while blocks are compared": core.Sum, "while it joins": core.Flush} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, 8<<20, core.Options{}, "a", "b", "c")
			a, b, c := l.node("a"), l.node("b"), l.node("c")
			l.write(0, 1)
			l.pass(time.Second)
			l.cut(c)
			l.pass(3 * time.Second)
			l.write(4096, 1)
			a.data[0], c.data[0] = 2, 2 // the operator decides that b is correct
			l.hold = func(from, _ string, m *core.Message) bool {
				return from == "c" && m.Type == core.MsgTell && m.Kind == k
			}
			l.join(c)
			l.pass(300 * time.Millisecond)
			if len(l.held) == 0 || l.rec.InSync("c") {
				t.Fatal("c is not being brought up to date")
			}
			a.m.Compare("b")
			id := l.submit(a, core.Op{Kind: core.Verify, Len: 1 << 20})
			l.hold = nil
			l.flow("c", "a")
			l.pass(time.Second)
			l.join(c)
			l.pass(5 * time.Second)
			l.good(id)
			if a.data[0] != b.data[0] || a.data[0] != 1 {
				t.Errorf("a has %d, b has %d", a.data[0], b.data[0])
			}
			l.equal()
		})
	}
}
