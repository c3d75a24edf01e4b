package core_test

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// largeLab returns a pair whose volume has the given number of extents. Only the first blocks may be
// written with data, so the tests use touch.
func largeLab(t *testing.T, extents int64, o core.Options) (l *lab, additions *int) {
	t.Helper()
	l = newLab(t, core.ExtentSize, o, "a", "b")
	for _, n := range l.nodes {
		n.m.UseFormat(core.FormatWithHoles)
	}
	grown := l.rec.Clone()
	grown.Epoch, grown.Want = grown.Epoch+1, extents*core.ExtentSize
	l.commit(grown)
	l.deliverRecord()
	l.pass(time.Second)
	if l.rec.Size != grown.Want {
		t.Fatalf("the volume has %d bytes, want %d", l.rec.Size, grown.Want)
	}
	additions = new(int)
	l.saw = func(n *node, a *core.Action) {
		switch {
		case a.Persist != nil && len(a.Persist.Add) > 0 && n.name == "a":
			*additions++
		case a.Kind == core.Zero:
			a.Off, a.Len = 0, 0 // the store is not that large
		}
	}
	return l, additions
}

// touch modifies n bytes at the start of an extent.
func (l *lab) touch(extent, n int64) {
	l.t.Helper()
	l.good(l.submit(l.node("a"), core.Op{Kind: core.Zero, Off: extent * core.ExtentSize, Len: n}))
}

// Random writes over 64 GiB need a few hundred syncs at first and hardly any later, although most
// extents are idle for many seconds.
func TestRandomWritesStopSyncing(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	const extents = 16384
	l, additions := largeLab(t, extents, core.Options{})
	r := rand.New(rand.NewPCG(1, 2))
	write := func(seconds int) {
		for range 20 * seconds {
			for range 50 {
				l.touch(r.Int64N(extents), 4096)
			}
			l.pass(50 * time.Millisecond)
		}
	}
	write(5)
	first := *additions
	write(30)
	if first > 5_000/7 || *additions > first+30_000/100 {
		t.Errorf("the first 5,000 writes needed %d additions to the log, and the next 30,000 needed %d", first, *additions-first)
	}
	l.pass(11 * time.Second)
	if n := l.node("a").logged() + l.node("b").logged(); n > 0 {
		t.Errorf("%d extents are in the logs of an idle volume", n)
	}
}

// A sequential writer finds most extents in the log already, and leaves only the last seconds in it.
func TestSequentialWritesKeepTheLogShort(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	const perSecond = 100
	l, additions := largeLab(t, 40*perSecond, core.Options{})
	for e := range int64(30 * perSecond) {
		if l.touch(e, core.ExtentSize); e%5 == 0 {
			l.pass(50 * time.Millisecond)
		}
	}
	if n := l.node("a").logged(); *additions > 3_000/3 || n > 12*perSecond {
		t.Errorf("3,000 extents needed %d additions, and %d are still in the log", *additions, n)
	}
}

func TestRareWritesLogOnlyTheirExtents(t *testing.T) {
	l, _ := largeLab(t, 1024, core.Options{})
	for i := range int64(10) {
		l.touch(i*100, 4096)
		l.pass(300 * time.Millisecond)
	}
	if n := l.node("a").logged(); n != 10 {
		t.Errorf("ten writes have put %d extents in the log", n)
	}
}

// No replica's log exceeds the configured size, even if its flushes hang.
func TestLogSizeIsALimit(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	const limit = core.MinLogSize / core.ExtentSize
	for _, slow := range []string{"a", "b"} {
		l, _ := largeLab(t, 4*limit, core.Options{}.WithLogSize(core.MinLogSize))
		l.late = func(n *node, a *core.Action) bool { return n.name == slow && a.Kind == core.Flush }
		for e := int64(0); e < 2*limit; e += 4 {
			l.submit(l.node("a"), core.Op{Kind: core.Zero, Off: e * core.ExtentSize, Len: core.MaxLen})
		}
		if n := l.node(slow).logged(); n > limit || n < limit*3/4 {
			t.Errorf("the log of %s has %d extents, want at most %d", slow, n, limit)
		}
	}
}

// shutDown stops a replica as the runner does.
func (l *lab) shutDown(n *node) {
	l.t.Helper()
	n.undo = nil
	if err := n.meta.Apply(n.m.Last()); err != nil {
		l.t.Fatal(err)
	}
	if err := n.meta.Close(true); err != nil {
		l.t.Fatal(err)
	}
	n.m, n.meta, n.pending = nil, nil, nil
	for _, o := range l.nodes {
		l.unlink(n, o)
	}
	l.deliverRecord()
}

// A planned restart compares nothing, and an absent replica still gets what it has missed.
func TestShutdownEmptiesTheLog(t *testing.T) {
	l := newLab(t, 4*core.ExtentSize, core.Options{}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.cut(b)
	l.pass(3 * time.Second)
	l.write(2*core.ExtentSize, 7)
	l.shutDown(a)
	l.start(a)
	if n := a.logged(); n > 0 {
		t.Errorf("%d extents are in the log after a clean shutdown", n)
	}
	l.deliverRecord()
	l.join(b)
	l.pass(5 * time.Second)
	if !l.rec.InSync("b") {
		t.Fatal("b has not rejoined")
	}
	l.equal()
}

// The primary loses power and an unflushed write. It starts and stops once more before the other
// replica can take over, and must still not serve its own data.
func TestSuspectReplicaStaysSuspectAfterARestart(t *testing.T) {
	l := newLab(t, 4*core.ExtentSize, core.Options{}, "a", "b")
	a, b := l.node("a"), l.node("b")
	l.write(0, 7)
	l.apart = b
	l.powerOff(a)
	l.restart(a)
	l.shutDown(a)
	l.restart(a)
	l.pass(5 * time.Second)
	l.apart = nil
	l.deliverRecord()
	l.pass(15 * time.Second)
	for _, n := range l.nodes {
		if !bytes.Equal(n.data[:4096], fill(7)) {
			t.Errorf("%s has lost an acknowledged write", n.name)
		}
	}
}

// A primary with a long log restarts before the other replica has noticed. That replica serves at
// once, whereas the primary would first compare its whole log.
func TestRestartedPrimaryWithALongLogYields(t *testing.T) {
	l, _ := largeLab(t, 512, core.Options{})
	for e := range int64(512) {
		l.touch(e, 4096)
	}
	a, b := l.node("a"), l.node("b")
	l.apart = b
	l.kill(a)
	l.start(a)
	l.deliverRecord()
	l.pass(200 * time.Millisecond)
	l.apart = nil
	l.deliverRecord()
	l.pass(500 * time.Millisecond)
	l.serves("b")
}
