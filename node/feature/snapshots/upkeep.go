package snapshots

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

const (
	// failureTime is how long the record of a failed snapshot stays, so that its caller can read it.
	failureTime = 10 * time.Second
	// The pause between the sync snapshots of a volume doubles until its replicas have all snapshots.
	// A replica with a full disk would otherwise cause one in every round.
	firstSyncPause = 2 * time.Second
	lastSyncPause  = 5 * time.Minute
)

// phase identifies a snapshot in one of its states.
type phase struct {
	storage.SnapshotRef
	state storage.SnapshotState
}

// syncPause delays the next sync snapshot of a volume.
type syncPause struct {
	until    env.Boot
	attempts int
}

// upkeep plans the leader's changes to snapshots. It measures times on the local clock, because the
// times in the records may come from another leader.
type upkeep struct {
	since  map[phase]env.Boot
	pauses map[string]syncPause // by volume UUID
	// backingUp returns the UUIDs of the volumes that have an unfinished backup.
	backingUp func() (map[string]bool, error)
}

// work holds the steps of one round.
type work struct {
	commands []fsm.Command
	removals []erasure.Order
}

// plan returns the commands and the removals that are due. The removals come first.
func (u *upkeep) plan(p *status.SnapshotInput, now env.Boot) ([]fsm.Command, []erasure.Order) {
	var out work
	last, pins := *u, p.Storage.Pins()
	u.since, u.pauses = map[phase]env.Boot{}, map[string]syncPause{}
	// The jobs are read after the view, so that they include the job of every snapshot in it.
	backingUp, unknown := u.backingUp()
	for _, v := range withSnapshots(p.Storage) {
		if v.State != storage.Ready {
			continue
		}
		u.expire(&out, v, last.since, now)
		u.sync(&out, p, v, pins, last.pauses[v.Config.UUID], now)
		if due := evictions(&p.NodeInput, v, pins); len(due) > 0 && unknown == nil && !backingUp[v.Config.UUID] {
			out.removals = append(out.removals, due[0])
		}
	}
	return out.commands, out.removals
}

// expire cancels a creation that takes too long, and removes the records of failed snapshots.
func (u *upkeep) expire(out *work, v *storage.Volume, since map[phase]env.Boot, now env.Boot) {
	for i := range v.Snapshots {
		s := &v.Snapshots[i]
		if s.State != storage.SnapshotCreating && s.State != storage.SnapshotFailed {
			continue
		}
		key := phase{storage.SnapshotRef{Volume: v.Config.UUID, ID: s.ID}, s.State}
		began, seen := since[key]
		if !seen {
			began = now
		}
		u.since[key] = began
		switch age := now.Sub(began); {
		case s.State == storage.SnapshotCreating && age > creationLimit:
			out.commands = append(out.commands, cancellation(v, s.ID))
		case s.State == storage.SnapshotFailed && age > failureTime && v.Rollback == nil:
			out.removals = append(out.removals, erasure.Snapshot(erasure.Temporary, v, s, "it was never taken"))
		}
	}
}

// sync takes and removes the snapshots that replicas need to copy older ones.
func (u *upkeep) sync(out *work, p *status.SnapshotInput, v *storage.Volume, pins storage.Pins, pause syncPause, now env.Boot) {
	take, keep := v.NeedsSyncSnapshot(pins)
	for i := range v.Snapshots {
		s := &v.Snapshots[i]
		// A useless sync snapshot stays until the next attempt, because it shows which replica has failed.
		if s.Purpose == storage.ForSync && s.Listed() && s.State != storage.SnapshotCreating && (!take || s.ID != v.LastSnapshot) &&
			!slices.Contains(keep, s.ID) && !pins.Has(v, s.ID) {
			out.removals = append(out.removals, erasure.Snapshot(erasure.Temporary, v, s, "no replica needs it any longer"))
		}
	}
	if take && now >= pause.until && !v.Withheld() && v.CreatingSnapshot() == nil && Served(&p.NodeInput, v) {
		pause.until = now.Add(retry.Delay(firstSyncPause, lastSyncPause, pause.attempts))
		pause.attempts++
		out.commands = append(out.commands, storage.SnapshotCreate{Request: uuid.NewString(), Volumes: []string{v.Config.UUID},
			Name: TimedName(v, "sync", p.Now), Purpose: storage.ForSync, Now: p.Now})
	}
	if take || len(keep) > 0 {
		u.pauses[v.Config.UUID] = pause
	}
}

// maintain runs one round of the leader task.
func (m manager) maintain(ctx context.Context, u *upkeep) {
	if len(withSnapshots(m.Storage())) == 0 {
		return
	}
	p := m.View(ctx)
	if p.Stale {
		return
	}
	commands, removals := u.plan(p.SnapshotInput(), m.Clock.Now())
	for _, o := range removals {
		if _, err := m.Erase(ctx, o); err != nil && ctx.Err() == nil && !errors.Is(err, fsm.ErrConflict) && !erasure.IsWithheld(err) {
			m.Log.Warn("cannot remove a snapshot", zap.Error(err))
		}
	}
	for _, c := range commands {
		if err := m.perform(ctx, c); err != nil && ctx.Err() == nil && !errors.Is(err, fsm.ErrConflict) {
			m.Log.Warn("automatic snapshot maintenance failed", zap.Any("command", c), zap.Error(err))
		}
	}
}

// perform applies a command of upkeep, and publishes its event.
func (m manager) perform(ctx context.Context, command fsm.Command) error {
	if c, ok := command.(storage.SnapshotTaken); ok {
		_, err := m.endCreation(ctx, c)
		return err
	}
	_, err := m.Apply(ctx, command)
	return err
}
