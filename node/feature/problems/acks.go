package problems

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

var stored = setting.Key[[]ack]{Name: "problems.acknowledged"}

// Acks manages the acknowledgments of problems.
type Acks struct {
	feature.Deps
	// fullStatus computes the status without regard to acknowledgments.
	fullStatus func(context.Context) api.Status

	mu sync.Mutex
	// ended holds the acknowledgments whose end this node has seen and that are still in the
	// cluster state. They do not apply to a recurrence in the meantime.
	ended map[ackID]bool
}

type ackID struct {
	key  string
	time int64
}

func (a *ack) id() ackID { return ackID{a.Key(), a.Time.UnixNano()} }

// New returns the feature. The function fullStatus computes the status without regard to
// acknowledgments.
func New(deps feature.Deps, fullStatus func(context.Context) api.Status) *Acks {
	return &Acks{Deps: deps, fullStatus: fullStatus}
}

// Feature returns the routes and the leader task.
func (ac *Acks) Feature() feature.Feature {
	return feature.Feature{Routes: ac.routes, LeaderTasks: []leader.Task{
		{Name: "remove ended acknowledgments", Every: time.Second, Limit: 5 * ac.Config.Times().TTL, Run: ac.prune}}}
}

// Status returns the status that users see, in which acknowledged problems do not affect the health.
func (ac *Acks) Status(ctx context.Context) api.Status {
	acks := ac.load()
	if len(acks) == 0 {
		return ac.fullStatus(ctx)
	}
	sn := ac.fullSnapshot(ctx)
	return applyAcks(sn, ac.withoutEnded(acks, sn), ac.Clock.Wall())
}

// Snapshot returns the index of the result of Status.
func (ac *Acks) Snapshot(ctx context.Context) *Snapshot { return ac.snapshot(ctx, ac.Status) }

func (ac *Acks) fullSnapshot(ctx context.Context) *Snapshot { return ac.snapshot(ctx, ac.fullStatus) }

func (ac *Acks) snapshot(ctx context.Context, compute func(context.Context) api.Status) (sn *Snapshot) {
	s := compute(ctx)
	settled := ac.Table.TimeAsLeader() > 3*ac.Config.Times().TTL
	ac.Cluster().Read(func(v machines.View) { sn = NewSnapshot(s, v, settled) })
	return sn
}

// load returns the stored acknowledgments. A caller loads them before it computes the status,
// because a problem that is missing in an older status may have been acknowledged since then.
func (ac *Acks) load() []ack {
	acks, err := stored.Get(ac.Host)
	if err != nil { // status then shows every problem
		ac.Log.Warn("cannot read the acknowledgments", zap.Error(err))
	}
	return acks
}

// withoutEnded returns the acknowledgments that have not ended, and remembers the others.
func (ac *Acks) withoutEnded(acks []ack, sn *Snapshot) []ack {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	now, ended := ac.Clock.Wall(), map[ackID]bool{}
	acks = slices.DeleteFunc(slices.Clone(acks), func(a ack) bool {
		if ac.ended[a.id()] || sn.Settled && a.over(sn, now) {
			ended[a.id()] = true
		}
		return ended[a.id()]
	})
	ac.ended = ended
	return acks
}

// update changes the stored acknowledgments, after it has removed those that have ended.
func (ac *Acks) update(ctx context.Context, change func([]ack) ([]ack, error)) error {
	_, err := stored.Update(ctx, ac.Host, func(acks *[]ack) (err error) {
		ac.mu.Lock()
		*acks = slices.DeleteFunc(*acks, func(a ack) bool { return ac.ended[a.id()] })
		ac.mu.Unlock()
		*acks, err = change(*acks)
		return err
	})
	return err
}

// prune removes the acknowledgments that have expired or whose problem has cleared.
func (ac *Acks) prune(ctx context.Context) {
	acks := ac.load()
	if len(acks) == 0 || len(ac.withoutEnded(acks, ac.fullSnapshot(ctx))) == len(acks) {
		return
	}
	if err := ac.update(ctx, func(acks []ack) ([]ack, error) { return acks, nil }); err != nil && ctx.Err() == nil {
		ac.Log.Warn("cannot remove ended acknowledgments", zap.Error(err))
	}
}
