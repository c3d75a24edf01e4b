package volumerecovery

import (
	"context"
	"errors"
	"slices"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// guardPromotion returns an error if c would put older data under a user of the volume. It also
// makes Apply repeat the check.
func (m *Recovery) guardPromotion(ctx context.Context, c *storage.VolumeForce) error {
	var v storage.Volume
	var possible bool
	m.Cluster().Read(func(view machines.View) {
		v, _ = view.Storage.Volume(c.UUID)
		possible = view.Storage.CheckForce(c) == nil
	})
	c.IfUnused = true
	if !possible || v.Config.InSync(c.Node) { // Apply reports a more basic obstacle first
		return nil
	}
	return m.refuseUsers(ctx, &v)
}

// detachAdvice returns what the hosts of v must do after the promotion c, or "".
func detachAdvice(v *storage.Volume, c *storage.VolumeForce) string {
	if !c.Detach || v.Disk == nil || len(v.Disk.Hosts) == 0 {
		return ""
	}
	return "; the disk was detached from its hosts, so reset those that still have it mounted"
}

// refuseUsers returns an error if a user of v, including a session, refuses an outdated replica.
func (m *Recovery) refuseUsers(ctx context.Context, v *storage.Volume) error {
	uses := m.Uses(v.Config.UUID)
	if slices.ContainsFunc(uses, func(u storage.Use) bool { return u.Kind == storage.UsedByLUN }) {
		p, err := m.ViewWithSessions(ctx, "force-promote")
		if unknown, ok := errors.AsType[*api.Error](err); ok {
			return api.Errorf(unknown.Code, unknown.Next+"; if no host uses the volume, add --force", "%s", unknown.Message)
		}
		if err != nil {
			return err
		}
		uses = p.WithSessions(uses)
	}
	return uses.Permit(storage.OpPromoteOutdated, v.Name)
}

// explainPromotion adds the danger and the way out to a user's refusal. A user of a volume that is
// down may be unable to stop.
func explainPromotion(err error, node string) error {
	if httpapi.Error(err).Reason != api.ReasonAttached {
		return err
	}
	refusal := *httpapi.Error(err)
	refusal.Message += ", and its cached data would not match the older replica on " + node
	refusal.Next += "; if that is impossible, reset the host and repeat the command with --force"
	return &refusal
}

// rebuildForPromotion rebuilds the record from the replica that c is about to promote, and completes
// c. A node that does not respond reports a newer replica when it opens that replica.
func (m *Recovery) rebuildForPromotion(ctx context.Context, c *storage.VolumeForce) error {
	var v storage.Volume
	var possible bool
	m.Cluster().Read(func(view machines.View) {
		v, _ = view.Storage.Volume(c.UUID)
		possible = view.Storage.CheckForce(c) == nil
	})
	if !possible || v.Reaches() {
		return nil // Apply reports the obstacle
	}
	a := m.catalog.Assess(&v)
	c.Lossless, c.Detach = a.HasFlushedWrites(c.Node), a.IsOutdated(c.Node)
	query, cancel := context.WithTimeout(ctx, volumes.ReportTimeout)
	defer cancel()
	seen, _ := m.stores.ReplicasOn(query, c.Node, map[string]bool{c.UUID: v.Store == ""})
	facts := seen[c.UUID].Facts()
	now, err := m.recorder.RebuildRecord(ctx, &v, storage.OnRestore, facts)
	if err != nil {
		return err
	}
	// Any other change since the operator's decision still fails the promotion.
	if v.OlderThan(storage.ReplicaFacts{Size: facts.Size}) {
		c.Epoch++
	}
	if now.Config.MinInSync != v.Config.MinInSync {
		c.Epoch++
	}
	return nil
}

// partialRollbackAdvice returns what an operator must do if the promoted replica of the volume with
// the UUID id is withheld, or "".
func (m *Recovery) partialRollbackAdvice(id string) string {
	v := m.Storage().Volumes[id]
	if v == nil || v.Rollback == nil || !v.Rollback.Partial {
		return ""
	}
	return "; it has only a part of a rollback, so hosts cannot use the volume until you run " +
		advice.Run("snapshot rollback %s --resume", v.Name)
}

// forcedLineage returns the lineage for a forced promotion of the replica on node. It shows the other
// replicas whether they have diverged. Set newest if that replica is known to have every write.
func (m *Recovery) forcedLineage(ctx context.Context, v *storage.Volume, node string, newest bool) string {
	id := v.Config.UUID
	ctx, cancel := context.WithTimeout(ctx, 2*m.Config.Times().TTL)
	defer cancel()
	seen, _ := m.stores.ReplicasOn(ctx, node, map[string]bool{id: v.Store == ""}) // without a response, all other replicas are kept
	known := seen[id].Config
	from := known.LastInSync(node)
	if newest {
		from = core.NoEpoch
	} else if v.Unproven() {
		all, _ := m.queryReplicas(ctx, []storage.Volume{*v})
		if len(recovery.Rivals(node, all[id])) > 0 || recovery.Choose(v.Config.Members(), all[id]).Forked {
			from = 0 // the epochs of two branches cannot be compared
		}
	}
	return core.ForcedLineage(uuid.NewString(), known.Lineage, from)
}
