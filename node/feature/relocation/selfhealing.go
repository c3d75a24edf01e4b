package relocation

import (
	"cmp"
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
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
	return c.Heal(r.healing(s))
}

// blockedRebuilds returns the problems of the lost replicas in c that no node can take.
func (r *relocator) blockedRebuilds(c *placement.Cluster, s policy.SelfHealing) []api.Problem {
	r.observe(c)
	r.mu.Lock()
	defer r.mu.Unlock()
	return c.BlockedRebuilds(r.healing(s))
}

// healing returns the inputs of self-healing. The caller must hold r.mu while it uses them.
func (r *relocator) healing(s policy.SelfHealing) placement.Healing {
	return placement.Healing{Timer: &r.losses, Now: r.Clock.Now(), Delay: s.Delay, Leading: r.Table.TimeAsLeader(), Off: !s.On()}
}

func (r *relocator) showSelfHealing(ctx context.Context, _ api.Principal, _ api.None) (api.SelfHealing, error) {
	p, s, err := r.current(ctx)
	if err != nil {
		return api.SelfHealing{}, err
	}
	c := placement.NewCluster(&p.RelocationInput)
	r.observe(c)
	moves, _ := r.heal(c, s.healing)
	return api.SelfHealing{APIVersion: api.Version, Enabled: s.healing.On(), Delay: s.healing.Delay,
		Parallel: s.healing.Parallel, Rebuilds: append([]api.Move{}, moves...)}, nil
}

func (r *relocator) setSelfHealing(ctx context.Context, who api.Principal, q api.SelfHealingSet) (api.SelfHealing, error) {
	const help = "clusteradm cluster self-heal --help"
	switch {
	case q.Delay != nil && (*q.Delay < minDelay || *q.Delay > placement.MaxHealingDelay):
		return api.SelfHealing{}, api.Errorf(api.CodeUsage, help, "invalid delay %v: must be between 1s and 720h", *q.Delay)
	case q.Parallel != nil && (*q.Parallel < 1 || *q.Parallel > maxParallel):
		return api.SelfHealing{}, api.Errorf(api.CodeUsage, help, "invalid number of parallel copies %d: must be 1 to %d",
			*q.Parallel, maxParallel)
	}
	_, err := policy.Healing.Update(ctx, r.Host, func(s *policy.SelfHealing) error {
		s.Enabled = cmp.Or(q.Enabled, s.Enabled)
		s.Delay, s.Parallel = *cmp.Or(q.Delay, &s.Delay), *cmp.Or(q.Parallel, &s.Parallel)
		return nil
	})
	if err != nil {
		return api.SelfHealing{}, err
	}
	return r.showSelfHealing(ctx, who, api.None{})
}
