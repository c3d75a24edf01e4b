package volumes

import (
	"context"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// ReportTimeout is how long a request waits for the replicas of an unserved volume to report their state.
const ReportTimeout = 5 * time.Second

// ReplicaInput returns the current input of the decisions about replicas.
func (m *Catalog) ReplicaInput() *status.ReplicaInput {
	return status.NewReplicaInput(m.Table.Leases(), m.Storage())
}

// Assess returns the assessment of the replicas of v, according to their latest reports.
func (m *Catalog) Assess(v *storage.Volume) recovery.Assessment { return m.ReplicaInput().Assess(v) }

// refuseStuck refuses a handover or a replica removal if the volume is not served because its
// in-sync replicas are waiting for each other or for unavailable replicas. The error explains how
// to recover.
func (m *Catalog) refuseStuck(ctx context.Context, v *storage.Volume) error {
	if !m.Assess(v).States().Stuck() {
		return nil
	}
	p := m.View(ctx)
	act, cmd := status.SuspendedAdvice(&p.ReplicaInput, v)
	if act == "" {
		return nil // a node has become able to take over
	}
	return api.Errorf(api.CodeRefused, cmd,
		"volume %s is not available: its replicas are waiting for each other, "+
			"or for a replica that may have newer data. To recover: %s", v.Name, act)
}

// AwaitReports waits for at most one lease period until the in-sync replicas of v have reported, and returns the
// record as of then. A new leader would otherwise miss a difference that its predecessor has shown but not committed.
func (m *Catalog) AwaitReports(ctx context.Context, v *storage.Volume) *storage.Volume {
	ctx, cancel := context.WithTimeout(ctx, m.Config.Times().TTL)
	defer cancel()
	m.AwaitVolume(ctx, v.Config.UUID, func(now *storage.Volume) bool {
		leases := m.Table.Leases()
		v = now
		return !slices.ContainsFunc(now.Config.ISR, func(node string) bool {
			record, _ := m.Record(node)
			return record.Active() && leases[node].Report(now.Config.UUID) == nil
		})
	})
	return v
}
