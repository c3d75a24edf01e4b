package manager

import (
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// A new control process publishes the restart lease of an evicted node again, although it has
// expired.
func TestRestartLeaseIsCountedOnce(t *testing.T) {
	m := New(Options{Since: 1, Clock: env.Real{}, Log: zap.NewNop()})
	defer m.Close()
	n3 := control.Evicted{Node: "n3", Incarnation: 1}
	for _, lease := range []time.Duration{10 * time.Second, 0} {
		m.follow.watchRestartLeases(&control.View{EvictedLeases: map[control.Evicted]time.Duration{n3: lease}})
	}
	if !m.quieted() {
		t.Fatal("new lockspaces wait for a lease that is over")
	}
	m.follow.watchRestartLeases(&control.View{EvictedLeases: map[control.Evicted]time.Duration{n3: 10 * time.Second}})
	if !m.quieted() {
		t.Errorf("new lockspaces wait again for %v", env.Boot(m.restartLeaseEnd.Load()).Sub(m.o.Clock.Now()))
	}
}
