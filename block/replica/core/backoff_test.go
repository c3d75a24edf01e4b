package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// blackHole returns replicas whose streams to c stall at the first message with data, and a counter of
// the attempts to resync c. That replica has left the in-sync set.
func blackHole(t *testing.T) (l *lab, attempts *int) {
	t.Helper()
	l, attempts = newLab(t, 8<<20, core.Options{}, "a", "b", "c"), new(int)
	l.useFormat(core.FormatWithLatencies)
	l.hold = func(_, to string, m *core.Message) bool {
		if to == "c" && m.Type == core.MsgInstall {
			*attempts++
		}
		return to == "c" && len(m.Data) > 0
	}
	l.submit(l.node("a"), put(0, 1))
	l.pass(2 * time.Second)
	l.expect(2)
	return l, attempts
}

// A host overwrites the range that a failing resync is trying to copy, and never waits.
func TestFailingResyncStallsNoHost(t *testing.T) {
	l, _ := blackHole(t)
	for i := range 400 {
		l.join(l.node("c"))
		id := l.submit(l.node("a"), put(0, byte(i)))
		if err, ok := l.ended[id]; !ok || err != nil {
			t.Fatalf("wrong outcome: write %d: answered %v, error %v", i, ok, err)
		}
		l.pass(50 * time.Millisecond)
	}
	l.hold = nil
	l.meet()
	l.equal()
}

func TestFailingResyncBacksOff(t *testing.T) {
	l, attempts := blackHole(t)
	wait := func(d time.Duration) {
		for end := l.now.Add(d); l.now < end; l.pass(250 * time.Millisecond) {
			l.join(l.node("c"))
		}
	}
	peer := func() core.PeerState { return l.node("a").m.State().Peers[1] }
	wait(3 * time.Minute)
	if p := peer(); *attempts > 12 || p.Failures < core.FailingResync || p.LastError == "" {
		t.Fatalf("wrong outcome: %d attempts in 3 minutes, reported as %+v", *attempts, p)
	}
	l.hold = nil
	wait(33 * time.Second)
	if l.equal(); peer().Failures != 0 {
		t.Errorf("the replica is in sync, and reported as %+v", peer())
	}
}

// While the checksums of a range are on their way, the returning replica refuses a write to that range.
// The checksums are equal, and yet the range must stay dirty.
func TestWriteRefusedDuringAComparison(t *testing.T) {
	l := newLab(t, 8<<20, core.Options{}, "a", "b")
	b := l.node("b")
	l.cut(b)
	l.write(0, 0)
	l.hold = func(_, _ string, m *core.Message) bool { return m.Type == core.MsgTell && m.Kind == core.Sum }
	l.join(b)
	l.pass(100 * time.Millisecond)
	l.useFormat(core.FormatWithHoles)
	l.fails = func(n *node, a *core.Action) error {
		if n == b && a.Kind == core.Write {
			return core.ErrPartialWrite
		}
		return nil
	}
	l.write(0, 2)
	l.hold, l.fails = nil, nil
	// The checksums take a detour through the runner, so the refusal arrives first.
	q := l.held[[2]string{"b", "a"}]
	q[0], q[len(q)-1] = q[len(q)-1], q[0]
	l.flow("b", "a")
	l.pass(3 * time.Second)
	l.equal()
}
