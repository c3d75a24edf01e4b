package core_test

import (
	"os"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// replace permanently removes a node's replica and gives the node an empty one.
func (l *lab) replace(n *node) {
	l.t.Helper()
	l.kill(n)
	without := l.rec.Clone()
	without.Epoch++
	without.ISR = slices.DeleteFunc(without.ISR, func(m string) bool { return m == n.name })
	l.commit(without)
	l.deliverRecord()
	l.pass(time.Second)

	clear(n.data)
	if err := os.Remove(n.path); err != nil {
		l.t.Fatal(err)
	}
	l.rec.Epoch++
	l.rec.Others = []core.Other{{Node: n.name, State: core.NewCopy, Since: l.rec.Epoch}}
	l.restart(n)
}

// rejoinInSync calls back, which makes the replica n rejoin, and waits until the record lists n as
// in sync. It then kills the primary, which has not learned of the change.
func (l *lab) rejoinInSync(n *node, back func()) {
	l.t.Helper()
	p, in := l.node(l.rec.Primary), false
	l.lost = func(_ *node, c *core.CAS) bool {
		if c.Config.InSync(n.name) {
			in, l.apart = true, p
		}
		return in
	}
	back()
	for end := l.now.Add(time.Minute); !in && l.now < end; l.pass(50 * time.Millisecond) {
		l.join(n)
	}
	if !in {
		l.t.Fatalf("%s does not come into the in-sync set; it has %v", n.name, l.rec.ISR)
	}
	l.lost, l.apart = nil, nil
	l.kill(p)
}

// A replica is complete and has just been added to the in-sync set. Regardless of its earlier
// state, it must serve if the other replica stays away or returns rolled back.
func TestResyncedReplicaServes(t *testing.T) {
	for name, spoil := range map[string]func(l *lab, n *node, before image){
		"it is new": func(l *lab, n *node, _ image) { l.replace(n) },
		"its disk was rolled back": func(l *lab, n *node, before image) {
			l.kill(n)
			l.rollBack(n, before)
			l.restart(n)
		},
		"it lost power": func(l *lab, n *node, _ image) {
			l.kill(n)
			n.boot = "boot2"
			l.restart(n)
		},
	} {
		for _, other := range []string{"gone", "older"} {
			for _, again := range []string{"", ", and it restarts"} {
				t.Run(name+", the other one is "+other+again, func(t *testing.T) {
					l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b")
					a, b := l.node("a"), l.node("b")
					l.write(0, 1)
					l.pass(3 * time.Second)
					old, before := l.image(a), l.image(b)
					l.write(core.ExtentSize, 2)
					l.pass(12 * time.Second)
					l.write(0, 3)

					l.rejoinInSync(b, func() { spoil(l, b, before) })
					if again != "" {
						l.kill(b)
					}
					if other == "older" {
						l.rollBack(a, old)
						l.restart(a)
					}
					if again != "" {
						l.restart(b)
					}
					l.meet()
					l.serves("b")
					if b.data[0] != 3 || b.data[core.ExtentSize] != 2 {
						t.Errorf("acknowledged writes are gone: b has %d and %d", b.data[0], b.data[core.ExtentSize])
					}
					if other == "older" {
						l.equal()
					}
				})
			}
		}
	}
}

// A node gets a new replica on an empty disk. In the middle of the resync, the node is rolled back
// to a time when it had its previous replica, so everything copied since then is missing.
func TestFormerReplicaReturns(t *testing.T) {
	const last = 6 << 20
	l := newLab(t, 2*core.ExtentSize, core.Options{Copied: 1}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.write(0, 1)
	l.pass(12 * time.Second) // its activity log is empty
	former := l.image(b)
	l.write(0, 2)
	l.pass(12 * time.Second)

	l.hold = func(from, _ string, m *core.Message) bool {
		return from == "b" && m.Type == core.MsgTell && m.Off == last
	}
	a.m.SetResync(256<<10, l.now) // one range at a time
	l.replace(b)
	l.pass(500 * time.Millisecond)
	if b.data[0] != 2 || l.rec.InSync("b") {
		t.Fatalf("b is not in the middle of a resync: it has %d; in sync are %v", b.data[0], l.rec.ISR)
	}

	l.kill(b)
	l.rollBack(b, former)
	l.hold = nil
	l.restart(b)
	l.meet()
	l.equal()
}
