package snapshots

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// minQuota is the smallest quota. A smaller value usually means that the unit was forgotten.
const minQuota = 1 << 20

// exceeds reports whether a usage is above a quota.
func exceeds(used, quota int64) bool { return quota != storage.NoSnapshotQuota && used > quota }

func (m manager) showQuota(ctx context.Context, who api.Principal, req api.ByName) (api.SnapshotUsage, error) {
	p := m.View(ctx)
	v, err := findVolume(p.Storage, who, req.Name)
	if err != nil {
		return api.SnapshotUsage{}, err
	}
	return p.SnapshotUsage(v), nil
}

func (m manager) setQuota(ctx context.Context, who api.Principal, req api.Named[api.SnapshotQuota]) (api.SnapshotUsage, error) {
	q := req.Body
	p := m.View(ctx)
	if q.Bytes < minQuota && q.Bytes != 0 && q.Bytes != api.NoSnapshotQuota {
		return api.SnapshotUsage{}, api.Errorf(api.CodeUsage, "clusteradm snapshot quota --help",
			"invalid snapshot quota of %d bytes: must be at least %s", q.Bytes, status.Bytes(minQuota))
	}
	if q.Force && !who.Role.Includes(api.RoleAdmin) {
		return api.SnapshotUsage{}, who.Require(api.RoleAdmin, "force a snapshot quota")
	}
	v, err := findVolume(p.Storage, who, req.Name)
	if err != nil {
		return api.SnapshotUsage{}, err
	}
	changed := *v
	changed.SnapshotQuota = q.Bytes
	usage := p.SnapshotUsage(&changed)
	if isLower(usage.Quota, v.SnapshotLimit()) { // even if it evicts nothing now, it evicts later snapshots
		if err := who.Require(api.RoleAdmin, "set or lower a snapshot quota, which evicts snapshots"); err != nil {
			return api.SnapshotUsage{}, err
		}
	}
	if !q.Force {
		if err := checkLowerQuota(&p.NodeInput, v, usage); err != nil {
			return api.SnapshotUsage{}, err
		}
	}
	_, err = m.Apply(ctx, storage.SnapshotQuotaSet{UUID: v.Config.UUID, Bytes: q.Bytes})
	return usage, err
}

// isLower reports whether quota allows less than old.
func isLower(quota, old int64) bool {
	return quota != storage.NoSnapshotQuota && (old == storage.NoSnapshotQuota || quota < old)
}

// checkLowerQuota refuses to lower the quota of v to that of u if this could evict snapshots.
func checkLowerQuota(p *status.NodeInput, v *storage.Volume, u api.SnapshotUsage) error {
	const next = "remove snapshots first, or repeat the command with --force"
	switch {
	case u.Count == 0, !isLower(u.Quota, v.SnapshotLimit()):
	case !Served(p, v):
		return api.Errorf(api.CodeRefused, next, "the size of the snapshots of volume %s is unknown, because no node is serving it",
			v.Name).WithReason(api.ReasonHasSnapshots)
	case exceeds(u.Used, u.Quota):
		return api.Errorf(api.CodeRefused, next, "the snapshots of volume %s use %s, so a quota of %s would evict some of them",
			v.Name, status.Bytes(u.Used), status.Bytes(u.Quota)).WithReason(api.ReasonHasSnapshots)
	}
	return nil
}
