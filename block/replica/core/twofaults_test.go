package core_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// powerOff cuts a node's power, which loses the unflushed writes of its store.
func (l *lab) powerOff(n *node) {
	l.t.Helper()
	l.kill(n)
	n.loseMetadata()
	n.boot += "'"
}

// loseMetadata discards the unflushed writes of a store.
func (n *node) loseMetadata() {
	for i := len(n.undo) - 1; i >= 0; i-- {
		copy(n.data[n.undo[i].off:], n.undo[i].old)
	}
	n.undo = nil
}

// One replica's disk fails an operation just as the other replica's node loses power, so the record
// cannot be updated. Both replicas are impaired. The one that has every acknowledged write must
// serve once it knows that the other is no better, regardless of which returns first.
func TestDiskAndPowerFailTogether(t *testing.T) {
	full := fmt.Errorf("thin pool: %w", core.ErrNoSpace)
	for name, c := range map[string]struct {
		kind core.Kind
		err  error
		want byte // expected value of the acknowledged, unflushed write
	}{
		"write":               {core.Write, errStore, 2},
		"write without space": {core.Write, full, 2},
		"flush":               {core.Flush, errStore, 1}, // no remaining replica is certain to have more
		"flush without space": {core.Flush, full, 1},
	} {
		for _, primary := range []bool{true, false} {
			for _, anew := range []string{"", "before", "after"} {
				t.Run(fmt.Sprintf("%s, of the primary %v, its process restarts %s", name, primary, anew), func(t *testing.T) {
					l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b")
					disk, power := l.node("a"), l.node("b")
					if !primary {
						disk, power = power, disk
					}
					l.write(0, 1)
					l.good(l.submit(l.node("a"), core.Op{Kind: core.Flush}))
					l.write(0, 2)

					l.fails = func(n *node, act *core.Action) error {
						if n != disk || act.Persist != nil || act.Kind != c.kind {
							return nil
						}
						if c.kind == core.Flush {
							n.loseMetadata() // it was only in the cache
						}
						return c.err
					}
					l.hold = func(from, _ string, _ *core.Message) bool { return from == disk.name }
					id := l.submit(l.node("a"), core.Op{Kind: c.kind, Off: 8192, Len: 4096, Data: fill(9)})
					if err, ok := l.ended[id]; ok && err == nil {
						t.Fatal("it is acknowledged, and one replica has not done it")
					}
					l.powerOff(power)
					l.fails, l.hold = nil, nil
					l.pass(5 * time.Second)
					if anew == "before" {
						l.kill(disk)
						l.restart(disk)
						l.pass(5 * time.Second)
					}
					l.restart(power)
					l.meet()
					if anew == "after" {
						l.kill(disk)
						l.restart(disk)
						l.meet()
					}

					p := l.node(l.rec.Primary)
					l.serves(p.name)
					if got := p.data[0]; got < c.want {
						t.Errorf("%s serves %d; %d was acknowledged", p.name, got, c.want)
					}
					if anew == "" {
						l.kill(disk)
						l.restart(disk)
						l.meet()
					}
					l.write(4096, 3)
					l.equal()
				})
			}
		}
	}
}

// The disks of both replicas fail a write at the same time. One of them continues to serve. Writes
// to the bad range return the error, and everything else works.
func TestTwoDisksFailTogether(t *testing.T) {
	for _, k := range []core.Kind{core.Write, core.Flush} {
		t.Run(fmt.Sprint("kind ", k), func(t *testing.T) {
			l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b")
			l.write(0, 1)
			l.fails = func(_ *node, act *core.Action) error {
				if act.Persist == nil && act.Kind == k && (k == core.Flush || act.Off == 8192) {
					return errStore
				}
				return nil
			}
			l.submit(l.node("a"), core.Op{Kind: k, Off: 8192, Len: 4096, Data: fill(9)})
			l.meet()
			l.serves(l.rec.Primary)
			l.write(4096, 2)
			id := l.submit(l.node(l.rec.Primary), core.Op{Kind: k, Off: 8192, Len: 4096, Data: fill(9)})
			if err, ok := l.ended[id]; !ok || err == nil {
				t.Errorf("answered %v, error %v; want an error", ok, err)
			}
		})
	}
}

// Of three replicas, one has a failing disk, one lost power, and one is absent. The others wait for
// the absent one, because it may be healthy.
func TestThirdReplicaIsAwaited(t *testing.T) {
	l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b", "c")
	a, b, c := l.node("a"), l.node("b"), l.node("c")
	l.write(0, 1)
	l.hold = func(from, _ string, _ *core.Message) bool { return from == "a" }
	l.fails = func(n *node, act *core.Action) error {
		if n == a && act.Persist == nil && act.Kind == core.Write {
			return errStore
		}
		return nil
	}
	l.submit(a, put(4096, 2))
	l.apart = c
	l.powerOff(b)
	l.kill(c)
	l.hold, l.apart = nil, nil
	l.restart(b)
	l.meet()
	for _, n := range []*node{a, b} {
		if s := n.m.State(); s.Role != core.Suspended {
			t.Errorf("%s is %s, and c may have more", n.name, s.Role)
		}
	}
	l.restart(c)
	l.meet()
	l.serves("c")
	if c.data[0] != 1 {
		t.Error("an acknowledged write is gone")
	}
}

// A replica's disk fails during a resync, and then the source loses power. The source serves when
// it returns. The other replica is not a candidate and reports itself as Partial.
func TestDiskFailsInAResync(t *testing.T) {
	l := newLab(t, 2*core.ExtentSize, core.Options{Copied: 1}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.cut(b)
	l.pass(3 * time.Second)
	for i := range int64(16) {
		l.write(i*core.ChunkSize*8, 2)
	}
	l.good(l.submit(a, core.Op{Kind: core.Flush}))
	l.write(0, 3)
	l.fails = func(n *node, act *core.Action) error {
		if n == b && act.Persist == nil && act.Kind == core.Write && act.Off > core.ExtentSize {
			return errStore
		}
		return nil
	}
	l.join(b)
	l.pass(time.Second)
	if s := b.m.State(); l.rec.InSync("b") || b.data[0] == 0 || !s.Failed || !s.Partial {
		t.Fatalf("b is not in the middle of a resync: %+v", s)
	}
	l.powerOff(a)
	l.fails = nil
	l.pass(20 * time.Second)
	if s := b.m.State(); s.Role == core.Serving {
		t.Fatal("b serves, and was never whole")
	}
	l.restart(a)
	l.meet()
	l.serves("a")
	if a.data[core.ChunkSize*8] != 2 {
		t.Error("what was flushed is gone")
	}
	l.kill(b)
	l.restart(b)
	l.meet()
	l.equal()
	if s := b.m.State(); s.Partial {
		t.Error("b is whole, and says that it is a mixture")
	}
}

// The only in-sync replica has an unreadable block that a returning replica needs. The status shows
// the range, and a write to it resolves the problem.
func TestSourceCannotBeRead(t *testing.T) {
	const bad = 5 << 20
	l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.write(bad, 1)
	l.fails = func(n *node, act *core.Action) error {
		if n == a && (act.Kind == core.Read || act.Kind == core.Sum) && act.Off <= bad && bad < act.Off+act.Len {
			return core.ErrMedium
		}
		if n == a && act.Kind == core.Write && act.Off <= bad && bad < act.Off+act.Len {
			l.fails = nil // the disk has remapped the sector
		}
		return nil
	}
	l.powerOff(b)
	l.restart(b)
	l.meet()
	l.serves("a")
	p := a.m.State().Peers[0]
	if p.InSync || p.Unread.Off > bad || p.Unread.Off+p.Unread.Len <= bad || p.Unread.Len > 1<<20 {
		t.Errorf("b lacks what a cannot read at %d: %+v", bad, p)
	}
	l.write(bad, 2)
	l.meet()
	l.equal()
	if p := a.m.State().Peers[0]; p.Unread.Len != 0 {
		t.Errorf("all is read: %+v", p)
	}
}

// One replica's disk fails, the other replica continues alone, and then its node loses power. The
// outdated replica must not serve, regardless of which returns first.
func TestDiskFailsThenPower(t *testing.T) {
	for _, primary := range []bool{true, false} {
		t.Run(fmt.Sprint("the disk is the primary's: ", primary), func(t *testing.T) {
			l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b")
			disk, power := l.node("a"), l.node("b")
			if !primary {
				disk, power = power, disk
			}
			l.write(0, 1)
			l.fails = func(n *node, act *core.Action) error {
				if n == disk && act.Persist == nil && act.Kind == core.Write {
					return errStore
				}
				return nil
			}
			l.submit(l.node("a"), put(4096, 2))
			l.pass(5 * time.Second)
			l.serves(power.name)
			l.write(0, 3)
			l.good(l.submit(power, core.Op{Kind: core.Flush}))
			l.fails = nil

			l.powerOff(power)
			l.kill(disk)
			l.restart(disk)
			l.meet()
			if s := disk.m.State(); s.Role == core.Serving {
				t.Fatalf("%s serves what was overwritten", disk.name)
			}
			l.restart(power)
			l.meet()
			l.serves(power.name)
			l.equal()
			if disk.data[0] != 3 {
				t.Errorf("an acknowledged write is gone: %d", disk.data[0])
			}
		})
	}
}

// The failing disk cannot even persist a promise. Its replica has all the data, so the other
// replica, which lost power, waits until a new process starts on the repaired disk.
func TestPromiseWriteFails(t *testing.T) {
	l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.write(0, 2)
	l.hold = func(from, _ string, _ *core.Message) bool { return from == "a" }
	l.fails = func(n *node, act *core.Action) error {
		if n == a && (act.Persist != nil || act.Kind == core.Write) {
			return errStore
		}
		return nil
	}
	l.submit(a, put(4096, 3))
	l.powerOff(b)
	l.hold = nil
	l.restart(b)
	l.meet()
	at := l.rec.Epoch
	l.meet()
	for _, n := range l.nodes {
		if s := n.m.State(); s.Role != core.Suspended || s.Why == "" {
			t.Errorf("%s is %s: %q", n.name, s.Role, s.Why)
		}
	}
	if l.rec.Epoch != at {
		t.Errorf("the record went from epoch %d to %d, and no replica can serve", at, l.rec.Epoch)
	}
	l.fails = nil
	l.kill(a)
	l.restart(a)
	l.meet()
	l.serves("a")
	l.equal()
	if a.data[0] != 2 {
		t.Error("an acknowledged write is gone")
	}
}

// The primary's flush fails while the other replica is processing a write, which raises that
// replica's age above the one it has reported. It is still the healthy replica, however long it
// takes to reach the record.
func TestReplicaWithRisingAgeIsAwaited(t *testing.T) {
	l := newLab(t, 2*core.ExtentSize, core.Options{}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.write(0, 2)
	l.late = func(n *node, act *core.Action) bool { return n == b && act.Persist != nil }
	l.submit(a, put(core.ExtentSize, 3))
	l.fails = func(n *node, act *core.Action) error {
		if n == a && act.Persist == nil && act.Kind == core.Flush {
			a.loseMetadata()
			return errStore
		}
		return nil
	}
	l.apart, l.late = b, nil
	l.hold = func(from, _ string, m *core.Message) bool { return from == "b" && m.Type == core.MsgInstalled }
	l.submit(a, core.Op{Kind: core.Flush})
	l.finish(b)
	l.pass(3 * time.Second)
	if s := a.m.State(); s.Role != core.Suspended || !l.rec.InSync("b") {
		t.Fatalf("a is %s, in sync are %v; only b has every acknowledged write", s.Role, l.rec.ISR)
	}
	l.apart, l.hold = nil, nil
	l.meet()
	l.serves("b")
	if b.data[0] != 2 {
		t.Error("an acknowledged write is gone")
	}
}
