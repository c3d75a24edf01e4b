package snapshots

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// TimedName returns a snapshot name that v does not use yet. It consists of prefix and the time in UTC.
func TimedName(v *storage.Volume, prefix string, now time.Time) string {
	first := prefix + now.UTC().Format("-20060102-150405")
	name := first
	for n := 2; v.SnapshotNamed(name) != nil; n++ {
		name = fmt.Sprintf("%s-%d", first, n)
	}
	return name
}

func (m manager) startRollback(r *http.Request) (any, error) {
	q, err := httpapi.Decode[api.SnapshotRollback](r)
	if err != nil {
		return nil, err
	}
	ctx, who := r.Context(), principalOf(r)
	if q.Force && !who.Role.Includes(api.RoleAdmin) {
		return nil, denied(who, "force a rollback")
	}
	v, s, err := FindReady(m.Storage(), who, r.PathValue("volume"), r.PathValue("name"))
	if err != nil {
		return nil, err
	}
	c := storage.RollbackStart{Request: "rollback/" + status.SnapshotID(s.ID) + "/" + cmp.Or(q.RequestID, uuid.NewString()),
		UUID: v.Config.UUID, To: s.ID, Force: q.Force, Now: m.Clock.Wall()}
	c.UndoName = cmp.Or(q.UndoName, TimedName(v, "before-rollback", c.Now))
	if err := cmp.Or(c.Validate(), checkName(c.UndoName)); err != nil {
		return nil, usageError(err, "rollback")
	}
	var undo uint64
	if i := slices.IndexFunc(v.Snapshots, func(s storage.Snapshot) bool {
		return s.Request == c.Request && s.Purpose == storage.ForRollback
	}); i >= 0 { // a repeated request
		undo, c.UndoName, c.Now = v.Snapshots[i].ID, v.Snapshots[i].Name, v.Snapshots[i].Created
	} else if undo, err = m.recordRollback(ctx, who, c); err != nil {
		return nil, err
	}
	if err := m.awaitReady(ctx, c.UUID, undo); err != nil {
		if v.Rollback == nil || v.Rollback.Undo == undo && !v.Rollback.Replaces {
			return nil, err
		}
		c.UndoName = "" // a rollback that replaces another one continues without an undo snapshot
	}
	return api.VolumeRollback{Volume: v.Name, Snapshot: s.Name, Undo: c.UndoName, UndoID: status.SnapshotID(undo),
		Began: c.Now.UTC()}, nil
}

// recordRollback checks the obstacles of a rollback, starts it, and returns the ID of its undo snapshot.
func (m manager) recordRollback(ctx context.Context, who api.Principal, c storage.RollbackStart) (uint64, error) {
	if err := m.awaitWorkers(ctx, "roll back", c.UUID); err != nil {
		return 0, err
	}
	if !c.Force {
		if err := awaitReports(ctx, m.Clock, m.Config.Times().TTL, m.Table, m.memberRecords); err != nil {
			return 0, err
		}
	}
	p := m.View(ctx)
	v, s, err := FindReady(p.Storage, who, c.UUID, status.SnapshotID(c.To))
	if err != nil {
		return 0, err
	}
	if plan := planRollback(&p, who, v, s, m.activeServices(v)); len(plan.Obstacles) > 0 && !c.Force {
		return 0, &plan.Obstacles[0]
	}
	undo, err := httpapi.Value[uint64](m.applyWhenIdle(ctx, []string{c.UUID}, func() fsm.Command { return c }))
	if err == nil {
		m.rollbackEvent("snapshot.rollback-started", v, c.To, "has started")
	}
	return undo, err
}

func (m manager) memberRecords() (all []members.Record) {
	m.Cluster().Read(func(v machines.View) { all = v.Members.State().List() })
	return all
}

// awaitReports waits for two further renewals from every storage node, so that the leader knows of the logins
// and logouts that preceded the request. It refuses the rollback if a node keeps its lease without
// renewing it, as during a restart of clusterd, because that node still accepts logins.
func awaitReports(ctx context.Context, clock env.Clock, ttl time.Duration, table *lease.Table, nodes func() []members.Record) error {
	// A node that renews once more and then dies holds its lease for up to two periods.
	before, end := table.Leases(), clock.Now().Add(2*ttl)
	renewals := map[string]int{}
	for {
		late, behind, leases := clock.Now() > end, "", table.Leases()
		for _, r := range nodes() { // a new leader's table lacks the nodes that have not renewed yet
			l := leases[r.Name]
			if l.Seq != before[r.Name].Seq { // each stream counts from 1
				renewals[r.Name]++
			}
			left, _ := table.Left(localnode.MemberOf(&r)) // does not include an extension
			waiting := left > 0 && renewals[r.Name] < 2
			if r.Lease > 0 { // a new control process reports no sessions until it has adopted the worker
				waiting = left <= 0 || renewals[r.Name] < 2 || l.Workers[string(ipc.Storage)].State == "down"
			}
			if waiting && r.Active() && r.Roles.Storage {
				behind = r.Name
			}
		}
		before = leases
		if behind == "" {
			return nil
		}
		if late {
			return api.Errorf(api.CodeRefused, "clusteradm status",
				"cannot roll back: node %s has not reported which hosts are logged in; try again when it is online", behind)
		}
		if err := clock.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// aborted holds the undo snapshot of the last aborted rollback, by volume UUID. Without it, a client
// that waits for a rollback could not distinguish an abort from success.
var aborted = setting.Key[map[string]uint64]{Name: "aborted-rollbacks", Purpose: "snapshots"}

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

func (m manager) abortRollback(r *http.Request) (any, error) {
	v, err := findVolume(m.Storage(), principalOf(r), r.PathValue("name"))
	if err != nil {
		return nil, err
	}
	if v.Rollback == nil {
		return nil, api.Errorf(api.CodeNotFound, "clusteradm task list", "volume %s is not being rolled back", v.Name)
	}
	if err := m.recordAbort(r.Context(), v); err != nil {
		return nil, err
	}
	res, err := m.Apply(r.Context(), storage.RollbackEnd{UUID: v.Config.UUID, Undo: v.Rollback.Undo})
	if err != nil {
		return nil, err
	}
	m.rollbackEvent("snapshot.rollback-aborted", v, v.Rollback.To, "was aborted")
	m.Settle(r.Context(), res.Index)
	done := api.Done{APIVersion: api.Version, Index: res.Index, Message: "the rollback of volume " + v.Name + " was aborted",
		Warning: "the volume may hold a mixture of old and new blocks"}
	if undo := v.Snapshot(v.Rollback.Undo); undo.Usable() {
		done.Warning += "; to restore its previous contents, run clusteradm snapshot rollback " + v.Name + " " + undo.Name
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
