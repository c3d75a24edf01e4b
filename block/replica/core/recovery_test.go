package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// busyPair returns a pair with 2 GiB in each activity log. Comparisons never complete, so a replica
// serves only if it has nothing to compare.
func busyPair(t *testing.T) (l *lab, a, b *node) {
	t.Helper()
	l, _ = largeLab(t, 512, core.Options{})
	for e := range int64(512) {
		l.touch(e, 4096)
	}
	l.pass(time.Second)
	l.late = func(_ *node, act *core.Action) bool { return act.Kind == core.Sum }
	return l, l.node("a"), l.node("b")
}

// The secondary's process dies and restarts while the record cannot be changed, for example because
// its node was the Raft leader. The primary has kept running and has nothing to compare.
func TestRestartedSecondaryDoesNotDelayThePrimary(t *testing.T) {
	l, a, b := busyPair(t)
	l.apart = a
	l.kill(b)
	l.pass(2100 * time.Millisecond) // the lease of a ends
	l.restart(b)
	l.apart = nil
	l.deliverRecord()
	l.pass(time.Second)
	l.serves("a")
}

// The cluster needs more than a second to register the restarted primary's process. The other
// replica learns of the old process's death only then.
func TestRestartedPrimaryYieldsAfterALateRegistration(t *testing.T) {
	l, a, b := busyPair(t)
	l.apart = b
	l.kill(a)
	l.start(a)
	l.link(a, b)
	a.m.Configure(l.rec.Clone(), l.now)
	l.pass(1200 * time.Millisecond)
	l.apart = nil
	l.deliverRecord()
	l.pass(time.Second)
	l.serves("b")
}
