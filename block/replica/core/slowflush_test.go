package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// One flush of a secondary takes 2.5 s, which is half of the time that a flush may take. The
// primary's flushes are fast, so its own log never makes it delay a write.
func TestOneSlowFlushKeepsTheSecondaryInSync(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	for _, c := range []struct {
		name      string
		logSize   int64
		length    int64 // of one operation
		perSecond int64
	}{
		{"a discard of 100 GiB per second", core.DefaultLogSize, core.MaxLen, 6400},
		{"2,000 random writes per second and the smallest log", core.MinLogSize, 4096, 2000},
	} {
		t.Run(c.name, func(t *testing.T) {
			l, _ := largeLab(t, 1<<18, core.Options{}.WithLogSize(c.logSize))
			a, b := l.node("a"), l.node("b")
			l.late = func(n *node, act *core.Action) bool { return n == b && act.Kind == core.Flush }
			const depth = 32
			var off int64
			var waiting []uint64
			for steps := 0; steps < 50; l.pass(50 * time.Millisecond) {
				for range c.perSecond / 20 {
					for len(waiting) > 0 {
						if _, ended := l.ended[waiting[0]]; !ended {
							break
						}
						waiting = waiting[1:]
					}
					if len(waiting) < depth {
						waiting = append(waiting, l.submit(a, core.Op{Kind: core.Zero, Off: off, Len: c.length}))
						off += max(c.length, core.ExtentSize)
					}
				}
				if len(b.pending) > 0 {
					steps++
				}
			}
			if !l.rec.InSync("b") {
				t.Errorf("after a flush of 2.5 s: %s", a.m.State().Why)
			}
		})
	}
}
