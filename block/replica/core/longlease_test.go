package core_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

var wan = core.Options{}.WithLease(10 * time.Second)

// leaseLab returns two replicas with the given options, of which a serves.
func leaseLab(t *testing.T, a, b core.Options, format uint32) *lab {
	t.Helper()
	l := newLab(t, 8<<20, a, "a", "b")
	l.kill(l.node("b"))
	l.opts = b
	l.restart(l.node("b"))
	l.useFormat(format)
	l.pass(10 * time.Second)
	l.equal()
	return l
}

// failOver lets b take over from a, which hears nothing, and returns how long that took.
func (l *lab) failOver() time.Duration {
	l.t.Helper()
	a, b, began := l.node("a"), l.node("b"), l.now
	for b.m.State().Role != core.Serving && l.now.Sub(began) < time.Minute {
		l.pass(50 * time.Millisecond)
	}
	if _, end := a.m.Lease(); end > l.now {
		l.t.Fatalf("wrong outcome: b serves, and the lease of a lasts for another %v", end.Sub(l.now))
	}
	return l.now.Sub(began)
}

// A lease is long only if both replicas and the cluster format allow it, and it ends before the takeover.
func TestLeaseOfMixedProfiles(t *testing.T) {
	for name, c := range map[string]struct {
		a, b   core.Options
		format uint32
		lease  time.Duration
	}{
		"both":           {wan, wan, core.FormatWithLatencies, 10 * time.Second},
		"only primary":   {wan, core.Options{}, core.FormatWithLatencies, 2 * time.Second},
		"only secondary": {core.Options{}, wan, core.FormatWithLatencies, 2 * time.Second},
		"old format":     {wan, wan, core.FormatWithHoles, 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			l := leaseLab(t, c.a, c.b, c.format)
			l.apart = l.node("a")
			l.cut(l.apart)
			if took := l.failOver(); took < c.lease-time.Second/2 || took > c.lease+time.Second {
				t.Errorf("the failover took %v with a lease of %v", took, c.lease)
			}
		})
	}
}

// A replica grants a long lease, and restarts with a profile that has short ones.
func TestRestartWithAShorterLease(t *testing.T) {
	l := leaseLab(t, wan, wan, core.FormatWithLatencies)
	b := l.node("b")
	l.apart, l.opts = l.node("a"), core.Options{}
	l.kill(b)
	l.start(b)
	l.deliverRecord()
	l.failOver()
}

// With a long lease, a link that stalls for 6 s costs no replica.
func TestLongLeaseOutlastsAStall(t *testing.T) {
	l := leaseLab(t, wan, wan, core.FormatWithLatencies)
	epoch := l.rec.Epoch
	l.hold = func(string, string, *core.Message) bool { return true }
	id := l.submit(l.node("a"), put(0, 1))
	l.pass(6 * time.Second)
	l.hold = nil
	l.flow("a", "b")
	l.pass(time.Second)
	if l.good(id); l.rec.Epoch != epoch {
		t.Errorf("the record has changed to %+v", l.rec)
	}
}

// The third replica does not wait for the lease of the first primary once the second one has served.
func TestSuccessiveHandovers(t *testing.T) {
	l := newLab(t, 8<<20, wan, "a", "b", "c")
	l.useFormat(core.FormatWithLatencies)
	l.pass(time.Second)
	for _, to := range []string{"b", "c"} {
		l.rec.Epoch, l.rec.Preferred = l.rec.Epoch+1, to
		l.deliverRecord()
		l.pass(500 * time.Millisecond)
		l.serves(to)
	}
}
