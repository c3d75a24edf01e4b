package snapshots

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/allowance"
)

// TimedName returns a snapshot name that v does not use yet. It consists of prefix and the time in UTC.
func TimedName(v *storage.Volume, prefix string, now time.Time) string {
	return timedName([]*storage.Volume{v}, prefix, now)
}

// timedName is TimedName for a snapshot of several volumes.
func timedName(volumes []*storage.Volume, prefix string, now time.Time) string {
	first := prefix + now.UTC().Format("-20060102-150405")
	name := first
	for n := 2; slices.ContainsFunc(volumes, func(v *storage.Volume) bool { return v.SnapshotNamed(name) != nil }); n++ {
		name = fmt.Sprintf("%s-%d", first, n)
	}
	return name
}

func (m manager) startRollback(ctx context.Context, who api.Principal,
	req api.OfSnapshot[api.SnapshotRollback]) (api.VolumeRollback, error) {
	q := req.Body
	if q.Force && !who.Role.Includes(api.RoleAdmin) {
		return api.VolumeRollback{}, who.Require(api.RoleAdmin, "force a rollback")
	}
	v, s, err := FindReady(m.Storage(), who, req.Volume, req.Name)
	if err != nil {
		return api.VolumeRollback{}, err
	}
	c := storage.RollbackStart{Request: "rollback/" + status.SnapshotID(s.ID) + "/" + cmp.Or(q.RequestID, uuid.NewString()),
		UUID: v.Config.UUID, To: s.ID, Force: q.Force, Together: q.Together && s.Group != nil, Now: m.Clock.Wall()}
	volumes, err := volumesOfRollback(m.Storage(), who, v, s, c.Together)
	if err != nil {
		return api.VolumeRollback{}, err
	}
	c.UndoName = cmp.Or(q.UndoName, timedName(volumes, "before-rollback", c.Now))
	if err := cmp.Or(c.Validate(), checkName(c.UndoName)); err != nil {
		return api.VolumeRollback{}, usageError(err, "rollback")
	}
	var undo uint64
	if i := slices.IndexFunc(v.Snapshots, func(s storage.Snapshot) bool {
		return s.Request == c.Request && s.Purpose == storage.ForRollback
	}); i >= 0 { // a repeated request
		undo, c.UndoName, c.Now = v.Snapshots[i].ID, v.Snapshots[i].Name, v.Snapshots[i].Created
	} else if undo, err = m.recordRollback(ctx, who, c, uuidsOf(volumes)); err != nil {
		return api.VolumeRollback{}, err
	}
	if err := m.awaitReady(ctx, c.UUID, undo); err != nil {
		if v.Rollback == nil || v.Rollback.Undo == undo && !v.Rollback.Replaces {
			return api.VolumeRollback{}, err
		}
		c.UndoName = "" // a rollback that replaces another one continues without an undo snapshot
	}
	return api.VolumeRollback{Volume: v.Name, Snapshot: s.Name, Undo: c.UndoName, UndoID: status.SnapshotID(undo),
		Began: c.Now.UTC()}, nil
}

// volumesOfRollback returns v, or with together all volumes that its snapshot s covers.
func volumesOfRollback(state *storage.State, who api.Principal, v *storage.Volume, s *storage.Snapshot,
	together bool) ([]*storage.Volume, error) {
	if !status.SeesVolume(who, v) {
		return nil, status.VolumeNotFound(v.Name)
	}
	if !together || !slices.Contains(s.Group, v.Config.UUID) {
		return []*storage.Volume{v}, nil
	}
	var out []*storage.Volume
	for _, id := range s.Group {
		other := state.Volumes[id]
		if other == nil || !status.SeesVolume(who, other) || !other.Snapshot(s.ID).Usable() {
			return nil, api.Errorf(api.CodeRefused, "clusteradm snapshot list",
				"cannot roll back the volumes of snapshot %s together: one of them was deleted or no longer has it", fullName(v, s))
		}
		out = append(out, other)
	}
	return out, nil
}

func uuidsOf(volumes []*storage.Volume) (out []string) {
	for _, v := range volumes {
		out = append(out, v.Config.UUID)
	}
	return out
}

// recordRollback checks the obstacles of a rollback of the volumes with the given UUIDs, starts it,
// and returns the ID of its undo snapshot.
func (m manager) recordRollback(ctx context.Context, who api.Principal, c storage.RollbackStart, uuids []string) (uint64, error) {
	if err := m.awaitServed(ctx, "roll back", uuids...); err != nil {
		return 0, err
	}
	if m.Filesystems != nil {
		volumes, err := m.checkRollback(ctx, who, c, uuids)
		if err != nil {
			return 0, err
		}
		for _, v := range volumes {
			remount, err := m.Filesystems.Unmount(ctx, v)
			if err != nil {
				return 0, err
			}
			defer remount()
		}
	}
	var volumes []*storage.Volume
	undo, err := httpapi.Value[uint64](m.applyWhenIdle(ctx, uuids, func() (_ fsm.Command, err error) {
		volumes, err = m.checkRollback(ctx, who, c, uuids) // a host may log in while the rollback waits for a snapshot
		for _, v := range volumes {
			if hosts := m.managedHosts(v); len(hosts) > 0 {
				err = api.Errorf(api.CodeConflict, "repeat the command", "cannot roll back volume %s: %s has just attached it",
					v.Name, hosts[0])
			}
		}
		return c, err
	}))
	if err != nil {
		return 0, err
	}
	for _, v := range volumes {
		m.rollbackEvent("snapshot.rollback-started", v, c.To, "has started")
	}
	return undo, nil
}

// checkRollback returns the volumes of a rollback, or the first obstacle unless the rollback is forced.
func (m manager) checkRollback(ctx context.Context, who api.Principal, c storage.RollbackStart,
	uuids []string) (volumes []*storage.Volume, err error) {
	var p status.View
	if c.Force {
		p = m.View(ctx)
	} else if p, err = m.ViewWithSessions(ctx, "roll back"); err != nil {
		return nil, err
	}
	for _, id := range uuids {
		v, s, err := FindReady(p.Storage, who, id, status.SnapshotID(c.To))
		if err != nil {
			return nil, err
		}
		if err := m.admitUndo(ctx, who, v, s); err != nil {
			return nil, err
		}
		volumes = append(volumes, v)
		if c.Force {
			continue
		}
		if plan := planRollback(&p.NodeInput, who, v, s, m.usersOf(v)); len(plan.Obstacles) > 0 {
			return nil, &plan.Obstacles[0]
		}
	}
	return volumes, nil
}

// admitUndo returns an error if a tenant may not store the undo snapshot of a rollback of v to s. The damage
// that a rollback repairs can itself fill the allowance, so only a further undo snapshot is refused.
func (m manager) admitUndo(ctx context.Context, who api.Principal, v *storage.Volume, s *storage.Snapshot) error {
	earlier := status.SnapshotsWhere(v, func(o *storage.Snapshot) bool {
		return o.Usable() && o.Purpose == storage.ForRollback && o.ID != s.ID
	})
	if len(earlier) == 0 || v.Rollback != nil { // a rollback that replaces another one has no undo snapshot
		return nil
	}
	return allowance.AdmitSnapshot(ctx, m.Deps, who.Tenant, "roll back volume "+v.Name+", which already has the undo "+
		status.SnapshotNames(earlier))
}

// aborted holds the undo snapshot of the last aborted rollback, by volume UUID. Without it, a client
// that waits for a rollback could not distinguish an abort from success.
var aborted = setting.Key[map[string]uint64]{Name: "aborted-rollbacks"}

func (m manager) recordAbort(ctx context.Context, v *storage.Volume) error {
	volumes := m.Storage().Volumes
	_, err := aborted.Update(ctx, m.Host, func(all *map[string]uint64) error {
		if *all == nil {
			*all = map[string]uint64{}
		}
		maps.DeleteFunc(*all, func(id string, _ uint64) bool { return volumes[id] == nil })
		(*all)[v.Config.UUID] = v.Rollback.Undo
		return nil
	})
	return err
}

func (m manager) abortRollback(ctx context.Context, who api.Principal, req api.ByName) (api.Done, error) {
	v, err := findVolume(m.Storage(), who, req.Name)
	if err != nil {
		return api.Done{}, err
	}
	if v.Rollback == nil {
		return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm task list", "volume %s is not being rolled back", v.Name)
	}
	var hint string
	if m.Filesystems != nil {
		hint, err = m.Filesystems.KeepUnmounted(ctx, v)
	}
	if err == nil {
		err = m.recordAbort(ctx, v)
	}
	if err != nil {
		return api.Done{}, err
	}
	res, err := m.Apply(ctx, storage.RollbackEnd{UUID: v.Config.UUID, Undo: v.Rollback.Undo})
	if err != nil {
		return api.Done{}, err
	}
	m.rollbackEvent("snapshot.rollback-aborted", v, v.Rollback.To, "was aborted")
	m.Settle(ctx, res.Index)
	done := api.Done{APIVersion: api.Version, Index: res.Index, Message: "the rollback of volume " + v.Name + " was aborted",
		Warning: "the volume may hold a mixture of old and new blocks"}
	if undo := v.Snapshot(v.Rollback.Undo); undo.Usable() {
		done.Warning += "; to restore its previous contents, run " + advice.Run("snapshot rollback %s %s", v.Name, undo.Name)
		if undo.Group != nil {
			done.Warning += " --together, after the rollbacks of the snapshot's other volumes have ended, which continue"
		}
	}
	if hint != "" {
		done.Warning += "; " + hint
	}
	return done, nil
}

func (m manager) rollbackEvent(kind string, v *storage.Volume, to uint64, text string) {
	name := status.SnapshotID(to)
	if s := v.Snapshot(to); s != nil {
		name = s.Name
	}
	m.Event(kind, "the rollback of volume "+v.Name+" to snapshot "+name+" "+text, map[string]any{"volume": v.Name, "snapshot": name})
}
