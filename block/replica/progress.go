package replica

import (
	"cmp"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// sampleInterval is the shortest time between two samples of a resync's progress.
const sampleInterval = 200 * time.Millisecond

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
	if dt < sampleInterval {
		return
	}
	v.mu.sampled = now
	if v.mu.m.Role() == core.Standby && len(v.mu.peers) == 0 && v.mu.comparison.sampled == 0 {
		return // most replicas of an idle worker
	}
	st := v.mu.m.State()
	v.mu.comparison.sample(st.Comparison, now)
	v.sampleResyncs(st.Peers, dt)
}

// sampleResyncs updates the rates of the running resyncs after an interval of dt.
func (v *Volume) sampleResyncs(peers []core.PeerState, dt time.Duration) {
	running := map[string]*progress{}
	for _, p := range peers {
		if !p.Syncing {
			continue
		}
		s := cmp.Or(v.mu.peers[p.Node], &progress{})
		if s.sample(&p, dt); v.mu.source.waits(p.Node) {
			s.rate = 0
		}
		running[p.Node] = s
	}
	v.mu.peers = running
}
