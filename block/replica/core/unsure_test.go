package core_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A restarted primary with much to compare yields, whether its log or its checksums list the ranges.
func TestRestartedPrimaryWithManyUnsureRangesYields(t *testing.T) {
	for _, logged := range []bool{true, false} {
		t.Run(fmt.Sprint("logged=", logged), func(t *testing.T) {
			const extents = 4096
			l, _ := largeLab(t, extents, core.Options{})
			a, b := l.node("a"), l.node("b")
			l.late = func(_ *node, x *core.Action) bool { return x.Kind == core.Sum || x.Kind == core.Holes }
			l.apart = b
			l.kill(a)
			l.start(a)
			d, o := a.meta.Durable(), l.opts
			for e := range int64(extents) {
				d.Unsure = append(d.Unsure, core.Range{Off: e * core.ExtentSize, Len: core.ExtentSize})
				if logged {
					d.Active = append(d.Active, uint32(e))
				}
			}
			o.Node, o.Incarnation, o.Boot = a.name, a.inc, a.boot
			a.m = core.New(o, d, l.now)
			l.deliverRecord()
			l.pass(200 * time.Millisecond)
			l.apart = nil
			l.deliverRecord()
			l.pass(500 * time.Millisecond)
			if s := b.m.State(); s.Role != core.Serving {
				t.Errorf("b is %v, and a is %v: %s", s.Role, a.m.State().Role, a.m.State().Why)
			}
		})
	}
}

// A restarted primary that cannot verify its data keeps a replica that has a long log. Alone, it
// would accept a damaged block and copy it to that replica.
func TestUnsurePrimaryKeepsTheOtherReplica(t *testing.T) {
	for _, unsure := range []bool{false, true} {
		const extents = 4096
		l, _ := largeLab(t, extents, core.Options{})
		a, b := l.node("a"), l.node("b")
		l.late = func(_ *node, x *core.Action) bool { return x.Kind == core.Sum || x.Kind == core.Holes }
		l.kill(a)
		l.kill(b)
		for _, n := range []*node{a, b} {
			l.start(n)
			d, o := n.meta.Durable(), l.opts
			if n == b {
				d.Unsure = []core.Range{{Len: extents * core.ExtentSize}}
			} else if unsure {
				d.Unsure = []core.Range{{Len: core.ExtentSize}}
			}
			o.Node, o.Incarnation, o.Boot = n.name, n.inc, n.boot
			n.m = core.New(o, d, l.now)
		}
		l.link(a, b)
		l.deliverRecord()
		l.pass(500 * time.Millisecond)
		if s := a.m.State(); s.Peers[0].InSync != unsure || (s.Role == core.Serving) == unsure {
			t.Errorf("unsure %v: a has the state %+v", unsure, s)
		}
	}
}
