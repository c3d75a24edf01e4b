package replica

import (
	"cmp"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// A resync uses the capacity that foreground I/O leaves. Its window, which is the number of bytes
// in flight, grows while foreground I/O stays within a tenth of the best latency and IOPS that were
// measured with the smallest window. IOPS count too, because a resync also takes CPU time and
// bandwidth from the target, which the latency of the replicas does not show.
const (
	minWindow = 256 << 10
	maxWindow = 4 << 20

	// Below minResyncRate bytes per second, the window grows to starvedWindow whatever the latency.
	minResyncRate = 4 << 20
	starvedWindow = 1 << 20

	paceInterval = 200 * time.Millisecond
	// idleIOPS is the foreground load up to which a volume counts as idle, unless its hosts
	// spend much of the time waiting. The resync itself may be what keeps their load low.
	idleIOPS = 50
	// baselineSamples is the number of intervals over which the baseline is measured.
	baselineSamples = 5
	// cycleSamples is the number of intervals after which the baseline is measured again, because
	// the workload may have changed.
	cycleSamples = 25
)

// pacer chooses the resync window. The zero value is ready to use.
type pacer struct {
	// begun, ended and waited describe the foreground operations of the current interval.
	begun, ended int64
	waited       time.Duration

	window  int64
	samples int // samples counts the intervals since the window was last reset.
	// bestLatency and bestIOPS are the baseline: the best intervals with minWindow.
	bestLatency time.Duration
	bestIOPS    float64
}

// observe records the latency of a foreground operation.
func (p *pacer) observe(took time.Duration) {
	p.ended++
	p.waited += took
}

// next ends an interval of length dt, in which the resync ran at rate bytes per second, and returns
// the window for the next interval.
func (p *pacer) next(dt time.Duration, rate int64) int64 {
	iops := float64(p.begun) / dt.Seconds()
	idle := iops <= idleIOPS && p.waited < dt/4
	latency := dt
	if p.ended > 0 {
		latency = p.waited / time.Duration(p.ended)
	}
	p.begun, p.ended, p.waited = 0, 0, 0
	p.samples++
	switch {
	case idle:
		*p = pacer{}
		return maxWindow
	case p.window == 0, p.samples > cycleSamples:
		*p = pacer{window: minWindow}
	case p.samples <= baselineSamples:
		p.bestLatency, p.bestIOPS = min(cmp.Or(p.bestLatency, latency), latency), max(p.bestIOPS, iops)
	case latency <= p.bestLatency*11/10 && iops >= p.bestIOPS*0.9:
		p.window = min(2*p.window, maxWindow)
	case rate < minResyncRate:
		p.window = min(2*p.window, starvedWindow)
	default:
		*p = pacer{window: minWindow}
	}
	return p.window
}

// progress is the sampled progress of a resync.
type progress struct {
	done int64 // at the last sample
	rate int64
}

// sample updates the rate after an interval of dt. Holes do not count, because their speed says
// nothing about the time that the data will take.
func (s *progress) sample(p *core.PeerState, dt time.Duration) {
	done := p.Done - p.Holes
	if done < s.done { // the resync has started again
		*s = progress{}
	}
	r := int64(float64(done-s.done) / dt.Seconds())
	s.rate, s.done = (3*cmp.Or(s.rate, r)+r)/4, done
}

// sampleProgress measures the rate of a resync or a comparison. It is called at every tick.
func (v *Volume) sampleProgress(now env.Boot) {
	dt := now.Sub(v.mu.sampled)
	if dt < paceInterval {
		return
	}
	v.mu.sampled = now
	if v.mu.m.Role() == core.Standby && len(v.mu.peers) == 0 && v.mu.comparison.sampled == 0 {
		return // most replicas of an idle worker
	}
	st := v.mu.m.State()
	v.mu.comparison.sample(st.Comparison, now)
	v.paceResync(st.Peers, dt, now)
}

// paceResync sets the resync window after an interval of dt.
func (v *Volume) paceResync(peers []core.PeerState, dt time.Duration, now env.Boot) {
	syncing, rate := false, int64(0)
	for _, p := range peers {
		s := v.mu.peers[p.Node]
		if !p.Syncing {
			delete(v.mu.peers, p.Node)
			continue
		}
		if s == nil {
			s = &progress{}
			v.mu.peers[p.Node] = s
		}
		s.sample(&p, dt)
		syncing, rate = true, rate+s.rate
	}
	if !syncing {
		v.mu.pacer = pacer{}
		clear(v.mu.peers)
		return
	}
	if v.mu.pacer.begun == 0 && len(v.mu.ops) > len(v.mu.idle) {
		v.mu.pacer.observe(dt) // an operation has waited for the whole interval
	}
	v.mu.m.SetResync(v.mu.pacer.next(dt, rate), now)
	v.pump(nil)
}
