package core_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// The log of a volume of 1 TiB stays within its size in bytes, and covers the volume if it may.
func TestLogOfALargeVolume(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	const size = 1 << 40
	for name, c := range map[string]struct {
		format  uint32
		log     int64
		shift   uint8
		covered bool
	}{
		"covers the volume": {core.FormatWithLargeLogs, size, 4, true},
		"exceeds it":        {core.FormatWithLargeLogs, 64 * size, 4, true},
		"half of it":        {core.FormatWithLargeLogs, size / 2, 3, false},
		"default":           {core.FormatWithLargeLogs, core.DefaultLogSize, 0, false},
		"old format":        {core.FormatWithHoles, size, 0, false},
	} {
		t.Run(name, func(t *testing.T) {
			l, additions := largeLab(t, size/core.ExtentSize, core.Options{}.WithLogSize(c.log))
			l.useFormat(c.format)
			for off := int64(0); off < size; off += 2 << 30 {
				l.touch(off/core.ExtentSize, 4096)
			}
			before, r := *additions, rand.New(rand.NewPCG(1, 2))
			for range 200 {
				l.touch(r.Int64N(size/core.ExtentSize), 4096)
			}
			if misses := *additions - before; misses < 20 != c.covered {
				t.Errorf("200 random writes have missed the log %d times", misses)
			}
			d := l.node("b").meta.Durable()
			if logged := int64(len(d.Active)) * core.ExtentSize << d.ExtentShift; d.ExtentShift != c.shift || logged > c.log {
				t.Errorf("the log has %d GiB with the shift %d, want the shift %d", logged>>30, d.ExtentShift, c.shift)
			}
		})
	}
}

// After a crash, the stored size of the extents applies, whatever the new process would choose. The
// comparison reports its progress.
func TestCrashWithScaledExtents(t *testing.T) {
	const size = 8 * core.ExtentSize
	o := core.Options{ScaleAbove: 4}.WithLogSize(size)
	l := newLab(t, size, o, "a", "b")
	l.useFormat(core.FormatWithLargeLogs)
	a, b := l.node("a"), l.node("b")
	l.write(4*core.ExtentSize, 1)
	l.hold = func(_, _ string, m *core.Message) bool { return m.Type == core.MsgWrite }
	l.submit(a, put(size-4096, 2)) // in the same scaled extent, and only on the primary
	l.kill(a)
	l.kill(b)

	l.opts = core.Options{}
	l.hold = func(_, _ string, m *core.Message) bool { return m.Type == core.MsgAsk }
	l.start(b)
	l.restart(a)
	l.pass(time.Second)
	if c := l.node(l.rec.Primary).m.State().Comparison; c.Done+c.Left != size/2 || c.Left == 0 {
		t.Errorf("the comparison is %+v, want %d bytes in all", c, size/2)
	}
	l.hold = nil
	l.flow("a", "b")
	l.flow("b", "a")
	l.pass(5 * time.Second)
	l.equal()
	if c := l.node(l.rec.Primary).m.State().Comparison; c != (core.Comparison{}) {
		t.Errorf("a serving primary reports the comparison %+v", c)
	}
}

// The extents of a log that is in use grow too, also while a write waits for an addition to it.
func TestBusyLogIsRescaled(t *testing.T) {
	const size = 8 * core.ExtentSize
	l := newLab(t, size, core.Options{ScaleAbove: 4}.WithLogSize(size), "a", "b")
	a, b := l.node("a"), l.node("b")
	l.write(0, 1)
	l.late = func(_ *node, act *core.Action) bool { return act.Persist != nil }
	waiting := l.submit(a, put(size-4096, 2))
	l.useFormat(core.FormatWithLargeLogs)
	l.pass(100 * time.Millisecond)
	l.saw = func(n *node, act *core.Action) {
		if d := n.meta.Durable(); act.Kind == core.Write && (d.ExtentShift != 2 || len(d.Active) != 2) {
			t.Errorf("%s writes while its log is %v with the shift %d", n.name, d.Active, d.ExtentShift)
		}
	}
	l.late = nil
	l.finish(a)
	l.finish(b)
	l.good(waiting)
	l.equal()
	l.pass(11 * time.Second)
	if n := a.logged() + b.logged(); n > 0 {
		t.Errorf("%d extents stay in the logs of an idle volume", n)
	}
}
