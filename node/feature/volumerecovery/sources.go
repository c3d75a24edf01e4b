package volumerecovery

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// listSources returns everything from which a volume could continue. The volume needs no record.
func (m *Recovery) listSources(ctx context.Context, _ api.Principal, q api.RecoveryQuery) (api.RecoverySources, error) {
	if m.View(ctx).Stale {
		return api.RecoverySources{}, api.Errorf(api.CodeNoQuorum, "clusteradm status",
			"the sources of volume %s are unknown, because there is no quorum", q.Name)
	}
	v, out := m.Storage().FindVolume(q.Name), api.RecoverySources{APIVersion: api.Version, Volume: q.Name}
	if v != nil && v.IsHidden() {
		v, q.Name = nil, v.Config.UUID
	}
	var others []api.RecoverySource
	if v != nil {
		out.Volume, out.Items, others = v.Name, m.replicaSources(ctx, v), m.snapshotSources(v)
	}
	spares, silent := m.spareCopies(ctx)
	for _, x := range spares {
		if v == nil && x.From == q.Name {
			x.Step = x.CopyStep // the UUID of a spare copy does not name the live volume that it could replace
		}
		if x.Volume == out.Volume || v == nil && x.From == q.Name {
			others = append(others, x.RecoverySource)
		}
	}
	out.Warning = silentWarning(silent)
	if !q.SkipBackups {
		backups, warning := m.backups.SourcesOf(ctx, out.Volume)
		others, out.Warning = append(others, backups...), advice.JoinWarnings(out.Warning, warning)
	}
	for i := range others {
		if x := &others[i]; v != nil && x.Lacks == "" && !x.Time.IsZero() {
			x.Lacks = "the volume's writes since that time"
		}
	}
	slices.SortStableFunc(others, func(a, b api.RecoverySource) int { return b.Time.Compare(a.Time) })
	out.Items = append(out.Items, others...)
	if len(out.Items) == 0 {
		return out, api.Errorf(api.CodeNotFound, "clusteradm volume recover", "%s",
			advice.JoinWarnings("no replica, spare copy or backup of volume "+q.Name+" was found", out.Warning))
	}
	return out, nil
}

// replicaSources returns the replicas that the record v lists, beginning with the best one.
func (m *Recovery) replicaSources(ctx context.Context, v *storage.Volume) (out []api.RecoverySource) {
	ctx, cancel := context.WithTimeout(ctx, 2*m.Config.Times().TTL)
	defer cancel()
	seen, _ := m.queryReplicas(ctx, []storage.Volume{*v})
	id, a := v.Config.UUID, m.catalog.Assess(v)
	verdict, undecided := m.Verdicts()[id]
	best, served := cmp.Or(verdict.Best, a.Best()), m.isServed(v)
	for _, node := range v.Config.Members() {
		d, files := a.Data(node), seen[id][node]
		x := api.RecoverySource{From: node, Volume: v.Name, Kind: "replica", Nodes: []string{node}, Time: files.Written, Lacks: d.String()}
		if undecided {
			x.Lacks = lacksAfterRollback(verdict, files)
		}
		refusal := a.MayPromote(node, v.Config.Members())
		switch {
		case !m.isMember(node):
			x.Obstacle = "its node is not online"
		case served && v.Config.InSync(node) && m.Lead.ErasureGate().Differ(v):
			x.Step, x.Lacks = api.StepChoose, "the other replicas' version of the blocks that differ"
		case served:
			x.Obstacle = "the volume is being served"
		case refusal != nil:
			x.Obstacle = httpapi.Error(refusal).Message
		default:
			x.Step = api.StepPromote
		}
		if node == best {
			out = slices.Insert(out, 0, x)
		} else {
			out = append(out, x)
		}
	}
	return out
}

// lacksAfterRollback describes the data that a replica of a volume with an outdated record is missing.
func lacksAfterRollback(v recovery.Verdict, files recovery.Metadata) string {
	if v.Forked {
		return "any writes that the other replicas took without it"
	}
	if files.Config.Epoch < v.Epoch {
		return "the writes since it fell behind"
	}
	return "any writes that only the absent replicas have"
}

// snapshotSources returns the snapshots of v. Only a volume that is served can be rolled back.
func (m *Recovery) snapshotSources(v *storage.Volume) (out []api.RecoverySource) {
	served := m.isServed(v)
	for i := range v.Snapshots {
		s := &v.Snapshots[i]
		if !s.Listed() || !s.Usable() || s.Purpose == storage.ForSync {
			continue
		}
		x := api.RecoverySource{From: "@" + s.Name, Volume: v.Name, Kind: "snapshot", Nodes: s.Nodes, Time: s.Created.Truncate(time.Second)}
		switch {
		case !slices.ContainsFunc(s.Nodes, m.isMember):
			x.Obstacle = "its nodes are not online"
		case !served:
			x.Obstacle = "the volume is not served; first continue it from a replica that has this snapshot"
		default:
			x.Step = api.StepRollBack
		}
		out = append(out, x)
	}
	return out
}

// isServed reports whether the primary of v is running, and serves the volume.
func (m *Recovery) isServed(v *storage.Volume) bool {
	return m.catalog.Served(v.Config.UUID, v.Config.Primary) && len(m.catalog.Assess(v).States().Able) > 0
}
