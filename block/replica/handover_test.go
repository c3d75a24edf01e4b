package replica

import (
	"testing"
	"time"
)

// A volume moves as often as it is asked to: who handed it over once does so again when it
// is back there.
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
	}
}

// Who waits for the one that tries a way goes on at once when it is open again.
func TestRouteOpensForAll(t *testing.T) {
	r := &route{}
	r.tried(false)
	down := r.down
	r.tried(false)
	select {
	case <-down:
		t.Fatal("it is open")
	default:
	}
	r.tried(true)
	<-down
	if r.down != nil {
		t.Error("it is still down for the next")
	}
}
