package replica

import (
	"testing"
	"time"
)

// A volume moves as often as requested. A replica that has handed it over once does so again after
// it has become the primary again.
func TestHandoverThereAndBack(t *testing.T) {
	l := newLab(t, 1<<20, "a", "b")
	l.start("a", true)
	l.start("b", true)
	l.serving()
	for i, to := range []string{"b", "a", "b", "a"} {
		l.inSync(2)
		l.change(func(c *Config) { c.Preferred = to })
		end := time.Now().Add(50 * time.Second)
		for l.serving().name != to {
			if time.Now().After(end) {
				t.Fatalf("handover %d: %s has not taken the volume", i, to)
			}
			time.Sleep(10 * time.Millisecond)
		}
		if last := l.serving().v.LastPrimary(); last.Node == to || !last.HandedOver {
			t.Errorf("handover %d to %s: the last primary is %+v", i, to, last)
		}
	}
}

// All goroutines that wait while one of them probes a route continue as soon as the route is up.
func TestRouteOpensForAll(t *testing.T) {
	r := &route{}
	r.recordAttempt(false)
	down := r.down
	r.recordAttempt(false)
	select {
	case <-down:
		t.Fatal("it is open")
	default:
	}
	r.recordAttempt(true)
	<-down
	if r.down != nil {
		t.Error("it is still down for the next")
	}
}
