package volumes

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// SecondWriterWarning returns a warning if a LUN lets other hosts write to a volume that is in use.
func (m *Admin) SecondWriterWarning(l storage.LUN) string {
	if l.ReadOnly || l.Shared {
		return ""
	}
	others := m.Uses(l.Volume).Without(func(u storage.Use) bool { return u.Target == l.Target })
	all := others.Warnings(storage.OpExport)
	if len(all) == 0 {
		return ""
	}
	return all[0].Why + ", and the hosts of this LUN can now write to it too; that corrupts the volume unless all hosts " +
		"coordinate their writes; if they do, create the LUN with --shared"
}

// reusedNumberWarning returns a warning if a new LUN has a number that another volume had before.
func reusedNumberWarning(s *storage.State, l storage.LUN) string {
	if !s.RetiredFor(l.Target, l.Number, l.Volume) {
		return ""
	}
	return fmt.Sprintf("LUN %d may have belonged to another volume before, and a host that still uses that disk now writes "+
		"to this volume; without --lun, the cluster selects an unused number", l.Number)
}

// guardPromotion returns an error if c would put older data under a user of the volume. It also
// makes Apply repeat the check.
func (m *Admin) guardPromotion(ctx context.Context, c *storage.VolumeForce) error {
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

// hasFlushedWrites reports whether the replica on node is known to have every write that a host has flushed.
func (m *Admin) hasFlushedWrites(v *storage.Volume, node string) bool {
	// After a restore or a forced quorum, the record may list an outdated replica as in sync.
	if _, partial := v.PartialRollbacks[node]; partial || v.Unproven() || v.Config.RolledBack() {
		return false
	}
	inSync, r := m.replicaStatesOf(v), m.Table.Leases()[node].Report(v.Config.UUID)
	return slices.Contains(slices.Concat(inSync.Waiting, inSync.Able), node) && isIntact(r)
}

// isIntact reports whether r describes an open replica with known contents on a working disk. r may be nil.
func isIntact(r *ipc.VolumeReport) bool {
	return r != nil && r.Replica != nil && !r.Unfilled && !r.Replica.Blank && !r.Replica.Partial && !r.Replica.Failed
}

// isOutdated reports whether the replica on node is out of sync, or reports that its disk was rolled back
// or that its metadata is lost. Every replica of an unproven volume reports that, even with unchanged data.
func (m *Admin) isOutdated(v *storage.Volume, node string) bool {
	r := m.Table.Leases()[node].Report(v.Config.UUID)
	return !v.Config.InSync(node) || !v.Unproven() && r != nil && r.Replica != nil && r.Replica.Blank
}

// detachAdvice returns what the hosts of v must do after the promotion c, or "".
func detachAdvice(v *storage.Volume, c *storage.VolumeForce) string {
	if !c.Detach || v.Disk == nil || len(v.Disk.Hosts) == 0 {
		return ""
	}
	return "; the disk was detached from its hosts, so reset those that still have it mounted"
}

// refuseUsers returns an error if a user of v, including a session, refuses an outdated replica.
func (m *Admin) refuseUsers(ctx context.Context, v *storage.Volume) error {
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
