package verification

import (
	"context"
	"errors"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The leader records the progress of every scrub and comparison. If the primary changes or restarts, or a replica
// falls out of sync, the leader has the pass continued from there.

const (
	// checkpointInterval is how often the progress of a running pass is recorded.
	checkpointInterval = 30 * time.Second
	// replicaPatience is how long an interrupted comparison waits for the replicas that are out of sync.
	replicaPatience = 15 * time.Minute
)

// passTimes is what the leader remembers about a running pass.
type passTimes struct {
	recorded    env.Boot
	interrupted env.Boot // 0 while a primary is working on the pass
	requested   env.Boot // when the primary was last asked to continue it
}

// passOf returns the current state of a volume's latest comparison or scrub.
func (m *Verifier) passOf(v *storage.Volume, compare bool) status.Pass {
	recorded, _, _ := policy.Passes.Get(m.Host, status.PassID(v.Config.UUID, compare)) // keepPasses logs the error
	return recorded.With(m.reportedPass(v, compare))
}

// reportedPass returns what the primary alone knows about a volume's latest comparison or scrub.
func (m *Verifier) reportedPass(v *storage.Volume, compare bool) replica.Verify {
	return status.ReportedPass(m.Table.Leases()[v.Config.Primary].Report(v.Config.UUID), compare)
}

// recordPass replaces the record of a pass with the result of change.
func (m *Verifier) recordPass(ctx context.Context, v *storage.Volume, compare bool, change func(status.Pass) status.Pass) error {
	if m.Format() < clusterformat.VerificationProgress {
		return nil
	}
	_, err := policy.Passes.Update(ctx, m.Host, status.PassID(v.Config.UUID, compare), func(p *status.Pass) error {
		*p = change(*p)
		p.Interrupted = false // it follows from the reports
		return nil
	})
	return err
}

// keepPasses records the progress of the passes, continues the interrupted ones, and forgets those of removed volumes.
func (m *Verifier) keepPasses(ctx context.Context) {
	if m.Format() < clusterformat.VerificationProgress {
		return
	}
	all, err := policy.Passes.All(m.Host)
	volumes, leases, times := m.Storage().Volumes, m.Table.Leases(), map[string]*passTimes{}
	for id, recorded := range all {
		uuid, _, _ := strings.Cut(id, ".")
		v, compare := volumes[uuid], id == status.PassID(uuid, true)
		if v == nil {
			err = errors.Join(err, policy.Passes.Delete(ctx, m.Host, id))
			continue
		}
		k := passKeeper{Verifier: m, volume: v, compare: compare, leases: leases, recorded: recorded, times: m.passTimes[id]}
		if k.times == nil {
			k.times = &passTimes{recorded: m.Clock.Now()}
		}
		err = errors.Join(err, k.keep(ctx))
		if recorded.State == "running" {
			times[id] = k.times
		}
	}
	m.passTimes = times
	if err != nil && ctx.Err() == nil {
		m.Log.Warn("cannot record or continue the verifications of volumes", zap.Error(err))
	}
}

// passKeeper handles one recorded pass in one round of keepPasses.
type passKeeper struct {
	*Verifier
	volume   *storage.Volume
	compare  bool
	leases   map[string]lease.Seen
	recorded status.Pass
	times    *passTimes
}

func (k *passKeeper) reportOf(node string) replica.Verify {
	return status.ReportedPass(k.leases[node].Report(k.volume.Config.UUID), k.compare)
}

func (k *passKeeper) keep(ctx context.Context) error {
	c, now := &k.volume.Config, k.Clock.Now()
	reported := k.reportOf(c.Primary)
	pass := k.recorded.With(reported)
	if pass.State == "stopped" && reported.State == "running" && !reported.Interrupted {
		// A user has stopped the pass just as it was being continued.
		return k.sendScrub(ctx, c.Primary, ipc.Scrub{UUID: c.UUID, Copies: k.compare, Stop: true})
	}
	if !pass.Interrupted {
		k.times.interrupted = 0
		if pass.State == k.recorded.State && pass.Began.Equal(k.recorded.Began) &&
			(pass.State != "running" || now.Sub(k.times.recorded) < checkpointInterval) {
			return nil
		}
		return k.record(ctx, pass)
	}

	for _, node := range c.Members() { // a former primary knows exactly how far it has come
		if r := k.reportOf(node); r.Began.Equal(pass.Began) && r.Done > pass.Done {
			pass.Verify = r
		}
	}
	if k.times.interrupted == 0 {
		k.times.interrupted = now
	}
	primary := k.leases[c.Primary]
	switch r := primary.Report(c.UUID); {
	case primary.Left <= 0 || r == nil || r.State != "serving",
		k.compare && len(c.Others) > 0 && now.Sub(k.times.interrupted) < replicaPatience,
		k.times.requested != 0 && now.Sub(k.times.requested) < k.Config.Times().TTL:
		return k.record(ctx, pass)
	case k.compare && (len(c.ISR) < 2 && pass.From == "" || pass.From != "" && !c.InSync(pass.From)):
		pass.State, pass.Ended = "failed", k.Clock.Wall()
		pass.Error = "a replica that it needs is no longer in sync"
		return k.record(ctx, pass)
	}
	pass.Resumed, pass.Partial = true, pass.Partial || k.compare && len(c.Others) > 0
	if err := k.record(ctx, pass); err != nil {
		return err
	}
	k.times.requested = now
	return k.sendScrub(ctx, c.Primary, ipc.Scrub{UUID: c.UUID, Rate: pass.Rate, Copies: k.compare && pass.From == "", From: pass.From,
		Resume: &pass.Verify})
}

// record commits a pass, unless a request has changed the record since it was read.
func (k *passKeeper) record(ctx context.Context, pass status.Pass) error {
	k.times.recorded = k.Clock.Now()
	return k.recordPass(ctx, k.volume, k.compare, func(stored status.Pass) status.Pass {
		if stored.State != k.recorded.State || !stored.Began.Equal(k.recorded.Began) {
			return stored
		}
		return pass
	})
}
