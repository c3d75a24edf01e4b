package core_test

import (
	"bytes"
	"os"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// image is a snapshot of a node's disk.
type image struct{ data, meta []byte }

func (l *lab) image(n *node) image {
	l.t.Helper()
	b, err := os.ReadFile(n.path)
	if err != nil {
		l.t.Fatal(err)
	}
	return image{bytes.Clone(n.data), b}
}

// rollBack rolls the disk of a stopped replica back to a snapshot.
func (l *lab) rollBack(n *node, i image) {
	l.t.Helper()
	copy(n.data, i.data)
	if err := os.WriteFile(n.path, i.meta, 0o600); err != nil {
		l.t.Fatal(err)
	}
}

// meet advances time and keeps reconnecting closed streams.
func (l *lab) meet() {
	for range 10 {
		l.pass(2 * time.Second)
		for _, n := range l.nodes {
			l.join(n)
		}
	}
}

// busy writes to one block repeatedly for the duration d.
func (l *lab) busy(d time.Duration, v byte) {
	l.t.Helper()
	for end := l.now.Add(d); l.now < end; l.pass(time.Second) {
		l.write(0, v)
	}
}

// A disk is rolled back, and its replica is the only one that starts. The age in the record is the
// only evidence of the later writes.
func TestOldDiskStartsAlone(t *testing.T) {
	const size = 4 * core.ExtentSize
	for name, since := range map[string]func(l *lab){
		"the volume was idle": func(l *lab) {
			l.pass(time.Minute)
			l.write(core.ExtentSize, 2)
			l.pass(time.Second)
		},
		"the same block was written all the time": func(l *lab) { l.busy(25*time.Second, 2) },
		"the volume was reopened": func(l *lab) {
			for _, n := range l.nodes {
				l.kill(n)
			}
			for _, n := range l.nodes {
				l.restart(n)
			}
			l.pass(10 * time.Second)
			l.write(0, 2)
			l.pass(time.Second)
		},
	} {
		for _, old := range []string{"a", "b"} {
			t.Run(name+", "+old, func(t *testing.T) {
				l := newLab(t, size, core.Options{}, "a", "b")
				l.busy(12*time.Second, 1)
				n := l.node(old)
				before := l.image(n)
				since(l)
				for _, o := range l.nodes {
					l.kill(o)
				}
				l.rollBack(n, before)
				l.restart(n)
				l.pass(20 * time.Second)
				if s := n.m.State(); s.Role != core.Suspended || len(l.rec.ISR) != 2 {
					t.Fatalf("a replica that was rolled back is %s: %s; in sync are %v", s.Role, s.Why, l.rec.ISR)
				}

				for _, o := range l.nodes {
					if o != n {
						l.restart(o)
					}
				}
				l.meet()
				l.equal()
				if bytes.Equal(n.data, before.data) {
					t.Error("the newer replica was made like the old one")
				}
			})
		}
	}
}

// If a rolled-back replica is all that is left, it serves after an operator force-promotes it.
func TestRolledBackDiskForcePromoted(t *testing.T) {
	for _, again := range []bool{false, true} {
		l := newLab(t, 4*core.ExtentSize, core.Options{}, "a", "b")
		b := l.node("b")
		before := l.image(b)
		l.pass(20 * time.Second)
		l.write(0, 2)
		l.pass(time.Second)
		for _, n := range l.nodes {
			l.kill(n)
		}
		l.rollBack(b, before)
		l.restart(b)
		l.pass(10 * time.Second)
		if again {
			l.kill(b)
		}
		l.rec = core.Config{UUID: "v", Size: l.size, BlockSize: 4096, Epoch: l.rec.Epoch + 1, Primary: "b",
			ISR: []string{"b"}, Lineage: "forced",
			Others: []core.Other{{Node: "a", State: core.NewCopy, Since: l.rec.Epoch + 1}}}
		l.ages = nil
		if again {
			l.restart(b)
		}
		l.deliverRecord()
		l.pass(5 * time.Second)
		l.serves("b")
		l.restart(l.node("a"))
		l.meet()
		l.equal()
	}
}

// A replica that was not rolled back can serve alone, no matter when all processes stopped, because
// the age on its disk is never below the age in the record.
func TestRecordIsNeverAhead(t *testing.T) {
	for step := range 20 {
		l := newLab(t, 4*core.ExtentSize, core.Options{AgeEvery: 300 * time.Millisecond}, "a", "b")
		n := 0
		l.saw = func(*node, *core.Action) { n++ }
		for i := 0; n < 20+7*step; i++ {
			l.write(int64(i%4)*core.ExtentSize, byte(i))
			l.pass(50 * time.Millisecond)
		}
		l.saw = nil
		alone := l.nodes[step%2]
		for _, o := range l.nodes {
			l.kill(o)
		}
		l.restart(alone)
		l.pass(10 * time.Second)
		if s := alone.m.State(); s.Role != core.Serving {
			t.Fatalf("%d steps: the only replica is %s: %s; it is remembered as %v", n, s.Role, s.Why, l.ages)
		}
	}
}

// The last replica has lost its metadata but not its data. It waits until an operator
// force-promotes it, and then serves, even after another restart.
func TestForcePromoteWithoutMetadata(t *testing.T) {
	l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b")
	b := l.node("b")
	l.write(0, 1)
	for _, n := range l.nodes {
		l.kill(n)
	}
	if err := os.Remove(b.path); err != nil {
		t.Fatal(err)
	}
	b.forgot = true
	l.restart(b)
	l.pass(10 * time.Second)
	if s := b.m.State(); s.Role != core.Suspended {
		t.Fatalf("a replica without metadata is %s", s.Role)
	}

	next := l.rec.Clone()
	next.Epoch++
	next.Primary, next.Incarnation, next.ISR, next.Lineage = "b", "", []string{"b"}, "forced"
	next.Others = []core.Other{{Node: "a", State: core.NewCopy, Since: next.Epoch}}
	l.commit(next)
	l.ages = nil
	l.deliverRecord()
	l.pass(5 * time.Second)
	l.serves("b")
	l.kill(b)
	l.restart(b)
	l.pass(5 * time.Second)
	l.serves("b")

	l.write(core.ExtentSize, 2)
	l.restart(l.node("a"))
	l.meet()
	l.equal()
	if b.data[0] != 1 {
		t.Error("the volume is empty")
	}
}

// A secondary may learn that the record is unproven before its primary does.
func TestTheOldPrimaryDoesNotProveAnUnprovenReplica(t *testing.T) {
	l := newLab(t, core.ExtentSize, core.Options{}, "a", "b")
	l.write(0, 1)
	b := l.node("b")
	l.apart = b
	b.m.Recall(map[string]uint64{"b": core.Unproven(1000)}, l.now)
	l.pass(time.Second)
	if !b.m.State().Blank {
		t.Error("a beacon has made the replica eligible to take over")
	}
}
