package replica

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// comparisonInterval is how often the progress of a comparison changes in State.Why. Each change is
// reported to the cluster. A comparison that ends sooner shows no progress.
const comparisonInterval = 2 * time.Second

// comparisonProgress describes the comparison for which a volume waits after all of its replicas have
// crashed. It can take minutes, or hours with a large activity log.
type comparisonProgress struct {
	sampled env.Boot // 0 if no comparison is in progress
	speed   progress
	text    string
}

// sample updates the description. It is called at every tick.
func (p *comparisonProgress) sample(c core.Comparison, now env.Boot) {
	switch dt := now.Sub(p.sampled); {
	case c.Left == 0:
		*p = comparisonProgress{}
	case p.sampled == 0:
		p.sampled, p.speed.done = now, c.Done-c.Holes
	case dt >= comparisonInterval:
		p.sampled = now
		p.speed.sample(&core.PeerState{Done: c.Done, Holes: c.Holes}, dt)
		total := c.Done + c.Left
		p.text = fmt.Sprintf("comparing the replicas after a crash (%d%% of %.1f GiB", 100*c.Done/total, float64(total)/(1<<30))
		if rate := p.speed.rate; rate > 0 {
			p.text += fmt.Sprintf(", %v left", time.Duration(min(c.Left/rate+1, 1<<30))*time.Second)
		}
		p.text += ")"
	}
}

// describe returns State.Why.
func (p *comparisonProgress) describe(s *core.State) string {
	if s.Role == core.Promoting && s.Comparison.Left > 0 && p.text != "" {
		return p.text
	}
	return s.Why
}
