package replica

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

func TestRateLeavesOutHoles(t *testing.T) {
	var s progress
	s.sample(&core.PeerState{Done: 80 << 30, Holes: 80 << 30}, time.Second)
	s.sample(&core.PeerState{Done: 80<<30 + 40<<20, Holes: 80 << 30}, time.Second)
	if s.rate != 40<<20 {
		t.Errorf("the rate is %d MiB/s, want 40", s.rate>>20)
	}
}
