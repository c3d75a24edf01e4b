package budget

import (
	"testing"
	"time"
)

// hosts returns an interval in which a resync runs at rate bytes per second next to the given operations.
func hosts(ops int64, latency time.Duration, rate int64) sample {
	return sample{length: interval, ops: ops, waited: time.Duration(ops) * latency, resyncs: true,
		progress: rate * int64(interval) / int64(time.Second)}
}

func TestPacer(t *testing.T) {
	unaffected := func(int64) time.Duration { return time.Millisecond }
	saturated := func(window int64) time.Duration { return time.Duration(window/minWindow) * time.Millisecond }
	for _, x := range []struct {
		name        string
		ops         int64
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
		p, sum := pacer{window: maxWindow}, int64(0)
		for range intervals {
			if p.next(hosts(x.ops, x.latency(p.window), x.rate)); p.window < minWindow || p.window > maxWindow {
				t.Fatalf("%s: the window is %d", x.name, p.window)
			}
			sum += p.window
		}
		if mean := sum / intervals; mean < x.least || mean > x.most {
			t.Errorf("%s: the mean window is %d, want %d to %d", x.name, mean, x.least, x.most)
		}
	}
}

// A host at queue depth 1 does not count as idle because the resync has slowed it down.
func TestPacerYieldsToASlowedHost(t *testing.T) {
	const seek, rate, intervals = 5 * time.Millisecond, 100 << 20, 500
	p, sum := pacer{window: maxWindow}, int64(0)
	for range intervals {
		latency := seek + time.Duration(p.window)*time.Second/rate
		p.next(hosts(int64(interval/latency), latency, rate))
		sum += p.window
	}
	if mean := sum / intervals; mean > starvedWindow {
		t.Errorf("the mean window is %d KiB although the host waits all the time", mean>>10)
	}
}

// A resync that slows the target instead of the disks yields too.
func TestPacerYieldsWhenIOPSFall(t *testing.T) {
	p := pacer{window: minWindow}
	for range 10 * cycleSamples {
		if p.next(hosts(2000*minWindow/p.window, time.Millisecond, 100<<20)); p.window > 2*minWindow {
			t.Fatalf("the window has grown to %d KiB", p.window>>10)
		}
	}
}

// Hosts that complete nothing for a moment are waiting, and must not get a larger window for it.
func TestStalledHostsAreNotIdle(t *testing.T) {
	p := pacer{window: maxWindow}
	p.next(hosts(1000, time.Millisecond, 100<<20))
	for range stalledSamples {
		if p.next(hosts(0, 0, 100<<20)); p.window != minWindow {
			t.Fatalf("the window has grown to %d KiB", p.window>>10)
		}
	}
	if p.next(hosts(0, 0, 100<<20)); p.window != maxWindow {
		t.Errorf("the window is %d KiB although the hosts have left", p.window>>10)
	}
}

// The first write of an idle host finds a short queue, whatever the speed of the disk.
func TestQueueFollowsTheDisk(t *testing.T) {
	for rate, want := range map[int64]int64{1 << 20: 2 * starvedWindow, 10 << 20: 5 << 20, 1 << 30: maxPlaces * maxWindow} {
		p := pacer{window: maxWindow}
		p.next(hosts(0, 0, 1<<40)) // holes
		for range 100 {
			p.next(hosts(0, 0, rate))
		}
		if got := p.total(); got < want*99/100 || got > want {
			t.Errorf("at %d MiB/s, %d KiB are in flight, want %d", rate>>20, got>>10, want>>10)
		}
	}
}
