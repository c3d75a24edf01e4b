package replica

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

func TestPacer(t *testing.T) {
	unaffected := func(int64) time.Duration { return time.Millisecond }
	saturated := func(window int64) time.Duration { return time.Duration(window/minWindow) * time.Millisecond }
	for _, x := range []struct {
		name        string
		ops         int
		latency     func(window int64) time.Duration
		rate        int64
		least, most int64 // of the mean window
	}{
		{"idle volume", 2, saturated, 100 << 20, maxWindow, maxWindow},
		{"disk with spare capacity", 1000, unaffected, 100 << 20, maxWindow * 2 / 3, maxWindow},
		{"saturated disk", 1000, saturated, 100 << 20, minWindow, minWindow * 5 / 4},
		{"starved resync", 1000, saturated, 1 << 20, starvedWindow * 3 / 4, starvedWindow},
	} {
		const intervals = 10 * cycleSamples
		var p pacer
		window, sum := int64(maxWindow), int64(0)
		for range intervals {
			for range x.ops {
				p.begun++
				p.observe(x.latency(window))
			}
			if window = p.next(paceInterval, x.rate); window < minWindow || window > maxWindow {
				t.Fatalf("%s: the window is %d", x.name, window)
			}
			sum += window
		}
		if mean := sum / intervals; mean < x.least || mean > x.most {
			t.Errorf("%s: the mean window is %d, want %d to %d", x.name, mean, x.least, x.most)
		}
	}
}

// A host at queue depth 1 does not count as idle because the resync has slowed it down.
func TestPacerYieldsToASlowedHost(t *testing.T) {
	const seek, rate, intervals = 5 * time.Millisecond, 100 << 20, 500
	var p pacer
	window, sum := int64(maxWindow), int64(0)
	for range intervals {
		latency := seek + time.Duration(window)*time.Second/rate
		for range paceInterval / latency {
			p.begun++
			p.observe(latency)
		}
		window = p.next(paceInterval, rate)
		sum += window
	}
	if mean := sum / intervals; mean > starvedWindow {
		t.Errorf("the mean window is %d KiB although the host waits all the time", mean>>10)
	}
}

func TestRateLeavesOutHoles(t *testing.T) {
	var s progress
	s.sample(&core.PeerState{Done: 80 << 30, Holes: 80 << 30}, time.Second)
	s.sample(&core.PeerState{Done: 80<<30 + 40<<20, Holes: 80 << 30}, time.Second)
	if s.rate != 40<<20 {
		t.Errorf("the rate is %d MiB/s, want 40", s.rate>>20)
	}
}

// A resync that slows the target instead of the disks yields too.
func TestPacerYieldsWhenIOPSFall(t *testing.T) {
	var p pacer
	window := int64(minWindow)
	for range 10 * cycleSamples {
		for range 2000 * minWindow / window {
			p.begun++
			p.observe(time.Millisecond)
		}
		if window = p.next(paceInterval, 100<<20); window > 2*minWindow {
			t.Fatalf("the window has grown to %d KiB", window>>10)
		}
	}
}
