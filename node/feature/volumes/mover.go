package volumes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// The leader moves a shared volume to another node if its primary is dead or has lost access to the
// disks.

// mover moves the shared volumes that are stuck for one particular reason.
type mover struct {
	m        *Primaries
	stuck    func(machines.View, map[string]lease.Seen, *storage.Volume) bool
	move     func(context.Context, *storage.Volume) error
	schedule moveSchedule
}

func (r *mover) run(ctx context.Context) {
	for _, v := range r.due() {
		err := r.move(ctx, &v)
		if first := r.schedule.moved(v.Config.UUID, r.m.Clock.Now(), err); first && ctx.Err() == nil {
			r.m.Log.Warn("cannot move a shared volume to another node yet; retrying", zap.String("volume", v.Name),
				zap.String("from", v.Config.Primary), zap.Error(err))
		}
	}
}

// due returns the volumes to move now.
func (r *mover) due() (out []storage.Volume) {
	now, leases := r.m.Clock.Now(), r.m.Table.Leases()
	r.m.Cluster().Read(func(v machines.View) {
		for id, x := range v.Storage.Shared().Volumes {
			if x.Reaches() && r.schedule.due(id, now, r.stuck(v, leases, x)) {
				out = append(out, x.Clone())
			}
		}
	})
	slices.SortFunc(out, func(a, b storage.Volume) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// deadOwner reports whether a volume's primary was evicted and is known to be dead.
func deadOwner(v machines.View, _ map[string]lease.Seen, x *storage.Volume) bool {
	w, known := v.Storage.Worker(x.Config.Primary)
	r, _ := v.Members.Get(x.Config.Primary)
	return x.State != storage.Creating && known && w.Incarnation == "" && !r.Active()
}

// takeOver moves a volume from its dead primary to another node.
func (m *Primaries) takeOver(ctx context.Context, v *storage.Volume) error {
	to, err := m.successor(ctx, v, "")
	if err != nil {
		return err
	}
	_, err = m.Apply(ctx, storage.VolumeMove{Request: fmt.Sprintf("lost@%d", v.Config.Epoch),
		UUID: v.Config.UUID, Epoch: v.Config.Epoch, Node: to})
	if err != nil {
		return err
	}
	m.Event("volume.promoted", fmt.Sprintf("node %s took over volume %s from the lost node %s", to, v.Name,
		v.Config.Primary), map[string]any{"volume": v.Name, "node": to})
	return nil
}

// lostDisks reports whether a volume's primary holds a valid lease but cannot access the disks.
func lostDisks(_ machines.View, leases map[string]lease.Seen, x *storage.Volume) bool {
	l := leases[x.Config.Primary]
	r := l.Report(x.Config.UUID)
	return x.State == storage.Ready && x.Config.Preferred == "" && l.Left > 0 && r != nil && r.Lost
}

// handOverFromLostDisks requests a handover from a volume's primary to a node that can access the
// disks. As in every handover, the new node gets the volume only after the primary has closed the
// disks and released the lock. If a disk hangs, the volume therefore does not move.
func (m *Primaries) handOverFromLostDisks(ctx context.Context, v *storage.Volume) error {
	if err := m.awaitLockspace(ctx, v, 0); err != nil {
		return err
	}
	to, err := m.successor(ctx, v, "")
	if err != nil {
		return err
	}
	if _, err := m.Apply(ctx, storage.VolumePrefer{UUID: v.Config.UUID, Node: to}); err != nil {
		return err
	}
	m.Event("volume.handover", fmt.Sprintf("node %s cannot access the disks of volume %s; handing the volume over to %s",
		v.Config.Primary, v.Name, to), map[string]any{"volume": v.Name, "node": to})
	return nil
}

// The timing of moves. A brief loss of the disks does not cause a move. If the disks fail on every
// node, the interval between moves keeps growing.
const (
	// moveRetryDelay is the delay before a failed move is retried. Each attempt makes the candidate
	// nodes scan all disks.
	moveRetryDelay = 10 * time.Second
	diskLossGrace  = 6 * time.Second
	firstMovePause = 15 * time.Second
	maxMovePause   = time.Hour
)

// moveSchedule schedules the moves of volumes.
type moveSchedule struct {
	after    time.Duration // how long a volume must be stuck before it moves
	pause    time.Duration // delay between the first two moves; later delays are longer
	byVolume map[string]*moveState
}

// moveState is the scheduling state of a volume that is or was stuck.
type moveState struct {
	stuck  bool
	next   env.Boot // earliest time of the next move
	pauses retry.Backoff
	logged bool // a failed move has been logged
}

// due reports whether a volume should move now.
func (t *moveSchedule) due(id string, now env.Boot, stuck bool) bool {
	x := t.byVolume[id]
	switch {
	case !stuck:
		if x != nil && now >= x.next {
			delete(t.byVolume, id)
		} else if x != nil {
			x.stuck, x.logged = false, false
		}
		return false
	case x == nil:
		x = &moveState{pauses: retry.Backoff{First: t.pause, Max: maxMovePause}}
		if t.byVolume == nil {
			t.byVolume = map[string]*moveState{}
		}
		t.byVolume[id] = x
	}
	if !x.stuck {
		x.stuck, x.next = true, max(x.next, now.Add(t.after))
	}
	return now >= x.next
}

// moved records the result of a move, and reports whether this was the first failure.
func (t *moveSchedule) moved(id string, now env.Boot, err error) (first bool) {
	x := t.byVolume[id]
	if err != nil {
		first, x.logged, x.next = !x.logged, true, now.Add(moveRetryDelay)
		return first
	}
	x.next = now.Add(x.pauses.Next())
	return false
}
