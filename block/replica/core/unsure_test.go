package core_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// startUnsure starts a replica whose store cannot verify its first extents. If logged is set, they
// are in its activity log too.
func (l *lab) startUnsure(n *node, extents uint32, logged bool) {
	l.start(n)
	d, o := n.meta.Durable(), l.opts
	for e := range extents {
		d.Unsure = append(d.Unsure, core.Range{Off: int64(e) * core.ExtentSize, Len: core.ExtentSize})
		if logged {
			d.Active = append(d.Active, e)
		}
	}
	o.Node, o.Incarnation, o.Boot = n.name, n.inc, n.boot
	n.m = core.New(o, d, l.now)
}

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
			l.startUnsure(a, extents, logged)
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
		l.startUnsure(a, map[bool]uint32{true: 1}[unsure], false)
		l.startUnsure(b, extents, true)
		l.link(a, b)
		l.deliverRecord()
		l.pass(500 * time.Millisecond)
		if s := a.m.State(); s.Peers[0].InSync != unsure || (s.Role == core.Serving) == unsure {
			t.Errorf("unsure %v: a has the state %+v", unsure, s)
		}
	}
}

// A secondary that cannot verify its data still takes over from a primary that never returns.
func TestUnsureSecondaryServesWithoutThePrimary(t *testing.T) {
	l, _ := largeLab(t, 16, core.Options{})
	b := l.node("b")
	l.kill(l.node("a"))
	l.kill(b)
	l.startUnsure(b, 1, false)
	l.deliverRecord()
	l.pass(5 * time.Second)
	if s := b.m.State(); s.Role != core.Serving {
		t.Errorf("b is %v: %s", s.Role, s.Why)
	}
}

// After both processes crash, neither replica may serve alone while the other is connected and
// could repair the ranges that it cannot verify.
func TestUnsureSecondaryKeepsTheRestartedPrimary(t *testing.T) {
	const extents = 4096
	for _, unsure := range []uint32{1, extents} {
		t.Run(fmt.Sprint("unsure=", unsure), func(t *testing.T) {
			l, _ := largeLab(t, extents, core.Options{})
			a, b := l.node("a"), l.node("b")
			l.late = func(_ *node, x *core.Action) bool { return x.Kind == core.Sum || x.Kind == core.Holes }
			l.kill(a)
			l.kill(b)
			l.startUnsure(a, unsure, false)
			l.startUnsure(b, unsure, false)
			l.link(a, b)
			l.deliverRecord()
			l.pass(1500 * time.Millisecond)
			if len(l.rec.ISR) != 2 {
				t.Errorf("in-sync set %v, primary %s; b has the state %+v", l.rec.ISR, l.rec.Primary, b.m.State())
			}
		})
	}
}
