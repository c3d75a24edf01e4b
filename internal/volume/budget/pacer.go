package budget

import (
	"cmp"
	"time"
)

// Background work uses the capacity that the hosts leave. Its window, which is the number of bytes that one
// resync has in flight, grows while the I/O of hosts stays within a tenth of the best latency and IOPS that
// were measured with the smallest window. IOPS count too, because background work also takes CPU time and
// bandwidth from the target, which the latency of the replicas does not show.
const (
	minWindow = 256 << 10
	maxWindow = 4 << 20

	// Below minResyncRate bytes per second, the window grows to starvedWindow whatever the latency.
	minResyncRate = 4 << 20
	starvedWindow = 1 << 20

	// maxQueueTime limits the bytes in flight to those that the disk completes in this time. That bounds the
	// wait of a host that was idle until now.
	maxQueueTime = 500 * time.Millisecond
	// fullRate is a rate in bytes per second at which maxQueueTime no longer limits anything. Higher samples
	// come from holes, and would be remembered for too long.
	fullRate = 64 << 20

	interval = 200 * time.Millisecond
	// idleIOPS is the load up to which the hosts count as idle, unless they spend much of the time waiting.
	// The background work itself may be what keeps their load low.
	idleIOPS = 50
	// baselineSamples is the number of intervals over which the baseline is measured.
	baselineSamples = 5
	// cycleSamples is the number of intervals after which the baseline is measured again, because the
	// workload may have changed.
	cycleSamples = 25
	// stalledSamples is the number of intervals without a completed operation for which busy hosts count as
	// waiting, and not as idle.
	stalledSamples = 5
)

// sample describes one interval.
type sample struct {
	length   time.Duration
	ops      int64         // completed operations of hosts
	waited   time.Duration // their total latency
	progress int64         // bytes of completed background work
	resyncs  bool          // some of that work has a minimum share
}

// pacer chooses the window.
type pacer struct {
	window int64
	rate   int64 // moving average of the background work, in bytes per second
	silent int   // consecutive intervals in which the hosts have completed nothing

	baseline baseline
}

// baseline holds the best intervals with minWindow. It is zero while the hosts are idle.
type baseline struct {
	samples int // intervals since the window was last reset
	latency time.Duration
	iops    float64
}

// next ends an interval and sets the window for the next one.
func (p *pacer) next(s sample) {
	rate := min(int64(float64(s.progress)/s.length.Seconds()), fullRate)
	p.rate = (3*cmp.Or(p.rate, rate) + rate) / 4
	p.silent++
	if s.ops > 0 {
		p.silent = 0
	}
	iops, latency, b := float64(s.ops)/s.length.Seconds(), s.waited/time.Duration(max(s.ops, 1)), &p.baseline
	switch {
	case s.ops == 0 && b.samples > 0 && p.silent <= stalledSamples:
	case s.ops == 0:
		p.window, *b = maxWindow, baseline{}
	case iops <= idleIOPS && s.waited < s.length/4:
		p.window, *b = min(2*p.window, maxWindow), baseline{}
	case b.samples == 0, b.samples > cycleSamples:
		p.window, *b = minWindow, baseline{samples: 1}
	case b.samples <= baselineSamples:
		*b = baseline{b.samples + 1, min(cmp.Or(b.latency, latency), latency), max(b.iops, iops)}
	case latency <= b.latency*11/10 && iops >= b.iops*0.9:
		p.window, b.samples = min(2*p.window, maxWindow), b.samples+1
	case s.resyncs && p.rate < minResyncRate:
		p.window, b.samples = min(2*p.window, starvedWindow), b.samples+1
	default:
		p.window, *b = minWindow, baseline{samples: 1}
	}
}

// total returns the bytes that all background work together may have in flight.
func (p *pacer) total() int64 {
	windows := int64(minPlaces)
	if p.window == maxWindow {
		windows = maxPlaces
	}
	return min(windows*p.window, max(int64(float64(p.rate)*maxQueueTime.Seconds()), minPlaces*starvedWindow))
}

// yields reports whether the hosts have pushed the window down.
func (p *pacer) yields() bool { return p.baseline.samples > 0 && p.window <= 2*minWindow }
