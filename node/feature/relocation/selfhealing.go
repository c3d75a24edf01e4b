package relocation

import (
	"cmp"
	"net/http"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
)

// The limits of the configuration of self-healing.
const (
	minDelay    = time.Second
	maxParallel = 32
)

// observe updates the timers of the lost replicas, and marks the stuck replicas in c.
func (r *relocator) observe(c *placement.Cluster) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.losses.Observe(c, r.Clock.Now(), r.Clock.Wall())
}

// heal returns the results of placement's Heal for a cluster that observe has seen.
func (r *relocator) heal(c *placement.Cluster, s policy.SelfHealing) (moves, cancel []api.Move) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return c.Heal(placement.Healing{Timer: &r.losses, Now: r.Clock.Now(), Delay: s.Delay, Leading: r.Table.TimeAsLeader()})
}

func (r *relocator) showSelfHealing(req *http.Request) (any, error) {
	p, s, err := r.current(req.Context())
	if err != nil {
		return nil, err
	}
	c := placement.NewCluster(p)
	r.observe(c)
	moves, _ := r.heal(c, s.healing)
	for i := range moves {
		if m := &moves[i]; !s.healing.On() && m.State == api.MovePending {
			m.State, m.To, m.Reason = api.MoveBlocked, "", "self-healing is off"
		}
	}
	return api.SelfHealing{APIVersion: api.Version, Enabled: s.healing.On(), Delay: s.healing.Delay,
		Parallel: s.healing.Parallel, Rebuilds: append([]api.Move{}, moves...)}, nil
}

func (r *relocator) setSelfHealing(req *http.Request) (any, error) {
	const help = "clusteradm cluster self-heal --help"
	q, err := httpapi.Decode[api.SelfHealingSet](req)
	switch {
	case err != nil:
		return nil, err
	case q.Delay != nil && (*q.Delay < minDelay || *q.Delay > placement.MaxHealingDelay):
		return nil, api.Errorf(api.CodeUsage, help, "invalid delay %v: must be between 1s and 720h", *q.Delay)
	case q.Parallel != nil && (*q.Parallel < 1 || *q.Parallel > maxParallel):
		return nil, api.Errorf(api.CodeUsage, help, "invalid number of parallel copies %d: must be 1 to %d",
			*q.Parallel, maxParallel)
	}
	_, err = policy.Healing.Update(req.Context(), r.Host, func(s *policy.SelfHealing) error {
		s.Enabled = cmp.Or(q.Enabled, s.Enabled)
		s.Delay, s.Parallel = *cmp.Or(q.Delay, &s.Delay), *cmp.Or(q.Parallel, &s.Parallel)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return r.showSelfHealing(req)
}
