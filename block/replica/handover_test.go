package replica

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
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
		testwait.Until(t, fmt.Sprintf("handover %d to %s", i, to), patience, func() bool {
			return l.serving().name == to
		})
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
