package verification

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// dueVerification is a comparison of a volume's replicas that the cluster owes. It is part of the
// stored format.
type dueVerification struct {
	Reason string `json:"reason"`
	// Began identifies the comparison that was started for it, and is zero if there is none.
	Began time.Time `json:"began,omitzero"`
	// Epoch is the volume's epoch at that start. After any change, a replica may have been left out,
	// unless the comparison was interrupted and has continued with all of them.
	Epoch uint64 `json:"epoch,omitempty"`
	// Automatic is set if the leader has started the comparison, so that a request may replace it.
	Automatic bool `json:"automatic,omitempty"`
}

// dueVerifications holds the queue, by the UUID of the volume.
var dueVerifications = setting.Key[map[string]dueVerification]{Name: "volumes.verifications"}

// VerifyAll queues a comparison of the replicas of every replicated volume, and returns their number.
func (m *Verifier) VerifyAll(ctx context.Context, reason string) (int, error) {
	var ids []string
	for id, v := range m.catalog.ReplicaInput().Storage.Volumes {
		if len(v.Config.Members()) > 1 {
			ids = append(ids, id)
		}
	}
	return len(ids), m.queueVerifications(ctx, ids, reason)
}

func (m *Verifier) queueVerifications(ctx context.Context, ids []string, reason string) error {
	if len(ids) == 0 {
		return nil
	}
	_, err := dueVerifications.Update(ctx, m.Host, func(all *map[string]dueVerification) error {
		if *all == nil {
			*all = map[string]dueVerification{}
		}
		for _, id := range ids {
			(*all)[id] = dueVerification{Reason: reason}
		}
		return nil
	})
	return err
}

// progress reports whether the comparison for d is running, and whether nothing is left to compare. The
// volume is nil if it was deleted.
func (d dueVerification) progress(p *status.LeaseInput, v *storage.Volume, recorded status.Pass) (running, done bool) {
	if v == nil || len(v.Config.Members()) < 2 {
		return false, true
	}
	l := p.Leases[v.Config.Primary]
	found := recorded.With(status.ReportedPass(l.Report(v.Config.UUID), true))
	if l.Left <= 0 || d.Began.IsZero() || !found.Began.Equal(d.Began) {
		return false, false
	}
	if found.State == "running" {
		return !found.Interrupted, false // a comparison that waits must not hold up those of other volumes
	}
	return false, found.Done >= found.Size && (v.Config.Epoch == d.Epoch || found.Resumed && !found.Partial)
}

// readyToVerify reports whether a comparison would cover every replica in its final state.
func readyToVerify(p *status.LeaseInput, v *storage.Volume) bool {
	return len(v.Config.Others) == 0 && !slices.ContainsFunc(v.Config.ISR, func(node string) bool {
		l := p.Leases[node]
		r := l.Report(v.Config.UUID)
		return l.Left <= 0 || r == nil || r.Checks != nil && r.Checks.Doubt > 0 ||
			node == v.Config.Primary && r.State != "serving"
	})
}

// runDueVerifications removes the completed verifications from the queue, and runs the others one at
// a time.
func (m *Verifier) runDueVerifications(ctx context.Context) {
	if due, _ := dueVerifications.Get(m.Host); len(due) == 0 {
		return
	}
	p, busy := m.catalog.ReplicaInput(), false
	due, err := dueVerifications.Update(ctx, m.Host, func(all *map[string]dueVerification) error {
		maps.DeleteFunc(*all, func(id string, d dueVerification) bool {
			recorded, _, _ := policy.Passes.Get(m.Host, status.PassID(id, true)) // keepPasses logs the error
			running, done := d.progress(&p.LeaseInput, p.Storage.Volumes[id], recorded)
			busy = busy || running
			return done
		})
		return nil
	})
	if err != nil || busy {
		return // the next run tries again
	}
	for _, id := range slices.Sorted(maps.Keys(due)) {
		v := p.Storage.Volumes[id]
		if !readyToVerify(&p.LeaseInput, v) {
			continue
		}
		// A refusal is expected while another comparison is running.
		if m.runScrub(ctx, v, ipc.Scrub{Copies: true}, "replica comparison", "", true) == nil {
			m.Log.Info("automatic volume verification started", zap.String("volume", v.Name), zap.String("reason", due[id].Reason))
			return
		}
	}
}

func (m *Verifier) isQueued(id string) bool {
	due, _ := dueVerifications.Get(m.Host)
	_, queued := due[id]
	return queued
}

// isAutomatic reports whether the leader has started the given comparison of a volume.
func (m *Verifier) isAutomatic(id string, s *api.Scrub) bool {
	due, _ := dueVerifications.Get(m.Host)
	return due[id].Automatic && due[id].Began.Equal(s.Began)
}

// noteComparison updates the queue after a comparison of a volume was started or stopped. An operator
// cancels an automatic verification by stopping it.
func (m *Verifier) noteComparison(ctx context.Context, v *storage.Volume, began time.Time, stopped, automatic bool) {
	id := v.Config.UUID
	if !m.isQueued(id) {
		return
	}
	_, err := dueVerifications.Update(ctx, m.Host, func(all *map[string]dueVerification) error {
		switch d, queued := (*all)[id]; {
		case stopped && d.Automatic && d.Began.Equal(began):
			delete(*all, id)
		case queued && !stopped && readyToVerify(&m.catalog.ReplicaInput().LeaseInput, v):
			(*all)[id] = dueVerification{Reason: d.Reason, Began: began, Epoch: v.Config.Epoch, Automatic: automatic}
		}
		return nil
	})
	if err != nil { // the volume is then verified once more
		m.Log.Warn("cannot update the queue of volume verifications", zap.String("volume", v.Name), zap.Error(err))
	}
}
