// Package relocation moves replicas between nodes: it rebuilds lost replicas, evacuates nodes and
// rebalances the cluster. node/core/placement decides, and this package applies the decisions.
//
// The package only ever adds a replica that replaces another one. The leader's volume maintenance
// removes the old replica once the new one is in sync, so no move reduces redundancy. The only
// exception is a replica that is absent from a replaced disk, and therefore has no data. All progress
// is in the cluster state, so a new leader continues where the previous one stopped.
package relocation

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

type relocator struct {
	feature.Deps

	mu     sync.Mutex
	losses placement.LossTimer

	lastError string // the last error that run has logged
}

// New returns the feature.
func New(deps feature.Deps) feature.Feature {
	r := &relocator{Deps: deps}
	return feature.Feature{
		Routes:      r.routes,
		Problems:    r.problems,
		Tasks:       r.tasks,
		Erasures:    r.erasures,
		LeaderTasks: []leader.Task{{Name: "relocate replicas", Every: time.Second, Limit: time.Minute, Run: r.run}},
	}
}

func (r *relocator) routes(mux *httpapi.Router) {
	httpapi.Change(mux, api.RouteLabelNode, r.setLabels)
	httpapi.Read(mux, api.RouteGetEvacuation, r.showEvacuation)
	httpapi.Change(mux, api.RouteStartEvacuation, r.startEvacuation)
	httpapi.Read(mux, api.RouteGetSelfHealing, r.showSelfHealing)
	httpapi.Change(mux, api.RouteSetSelfHealing, r.setSelfHealing)
	httpapi.Read(mux, api.RoutePlanRebalance, r.showPlan)
	httpapi.Read(mux, api.RouteGetRebalance, r.showRebalance)
	httpapi.Change(mux, api.RouteStartRebalance, r.startRebalance)
	httpapi.Change(mux, api.RouteStopRebalance, r.stopRebalance)
}

// settings holds the stored settings of this feature.
type settings struct {
	healing     policy.SelfHealing
	evacuations map[string]policy.Evacuation
	rebalance   policy.Rebalance
	replacing   bool // the replicas of a replaced node are being rebuilt
}

// rebuilds reports whether any lost replicas are rebuilt automatically.
func (s settings) rebuilds() bool { return s.healing.On() || s.replacing }

func (r *relocator) settings() (s settings, err error) {
	r.Cluster().Read(func(v machines.View) {
		var healingErr error
		s.healing, healingErr = policy.Healing.In(v)
		s.rebalance, err = policy.RebalanceIn(v)
		s.replacing = policy.ReplacementsIn(v).Rebuilding
		s.healing, s.evacuations, err = s.healing.WithDefaults(), policy.EvacuationsIn(v), errors.Join(healingErr, err)
	})
	return s, err
}

// current returns the settings and a view that the leader has confirmed.
func (r *relocator) current(ctx context.Context) (*status.View, settings, error) {
	p := r.View(ctx)
	if p.Stale {
		return nil, settings{}, api.Errorf(api.CodeNoQuorum, "clusteradm status",
			"the state of the replicas is unknown, because there is no quorum")
	}
	s, err := r.settings()
	return &p, s, err
}

func (r *relocator) run(ctx context.Context) {
	err := errors.Join(policy.ForgetObsolete(ctx, r.Host), policy.AdvanceReplacements(ctx, r.Host), r.advance(ctx))
	switch {
	case err == nil:
		r.lastError = ""
	case ctx.Err() == nil && err.Error() != r.lastError:
		r.lastError = err.Error()
		r.Log.Warn("cannot relocate replicas; retrying", zap.Error(err))
	}
}

func missesReplica(v *storage.Volume) bool { return len(v.Config.Others) > 0 || v.Short > 0 }

// idle reports whether nothing needs to move. It is much cheaper than a view.
func (r *relocator) idle(s settings) bool {
	var volumes map[string]*storage.Volume
	r.Cluster().Read(func(v machines.View) { volumes = v.Storage.Shared().Volumes })
	for _, v := range volumes {
		if s.rebuilds() && missesReplica(v) {
			return false
		}
		for node := range s.evacuations {
			if slices.Contains(v.Config.Members(), node) {
				return false
			}
		}
	}
	return s.rebalance.State != api.RelocationRunning
}

// advance starts the moves that are due. Rebuilds come first, and do not wait for the copies of an
// evacuation or a rebalance.
func (r *relocator) advance(ctx context.Context) error {
	if s, err := r.settings(); err != nil || r.idle(s) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.losses = placement.LossTimer{}
		return err
	}
	p, s, err := r.current(ctx)
	if err != nil {
		return err
	}
	c := placement.NewCluster(&p.RelocationInput)
	b := batch{relocator: r, view: p, parallel: s.healing.Parallel}
	r.observe(c)
	all, repairs := c.Copying()

	if s.rebuilds() {
		rebuilds, abandoned := r.heal(c, s.healing)
		for _, m := range abandoned {
			b.cancel(ctx, m, "self-healing")
		}
		all += b.start(ctx, rebuilds, repairs, "self-healing")
	}
	for _, node := range slices.Sorted(maps.Keys(s.evacuations)) {
		for _, m := range c.Abandoned(node) {
			b.cancel(ctx, m, "evacuation")
		}
		all += b.start(ctx, c.Evacuate(node), all, "evacuation")
	}
	if s.rebalance.State == api.RelocationRunning {
		moves := c.Progress(s.rebalance.Moves)
		b.start(ctx, moves, all, "rebalance")
		if unfinished(moves) == 0 {
			_, err = r.endRebalance(ctx, s.rebalance.Plan, api.RelocationFinished)
		} else {
			err = policy.RecordFinished(ctx, r.Host, s.rebalance.Run, moves)
		}
	}
	return errors.Join(append(b.errs, err)...)
}

// batch applies the moves that were planned from one view.
type batch struct {
	*relocator
	view     *status.View
	parallel int
	errs     []error
}

// unchanged reports whether the volume of a move is still as in the view. An operator's command or an
// earlier move may have changed it.
func (b *batch) unchanged(m api.Move) bool {
	var now storage.Volume
	b.Cluster().Read(func(v machines.View) { now, _ = v.Storage.Volume(m.UUID) })
	return now.Config.Epoch == b.view.Storage.Volumes[m.UUID].Config.Epoch
}

// note records the error of a move, if there is one.
func (b *batch) note(m api.Move, err error) {
	if err != nil {
		b.errs = append(b.errs, fmt.Errorf("move the %s of volume %s: %w", m.Kind, m.Volume, err))
	}
}

// apply commits a command for the volume of a move unless the volume has changed, and reports whether
// it did.
func (b *batch) apply(ctx context.Context, m api.Move, c fsm.Command) bool {
	if !b.unchanged(m) {
		return false
	}
	_, err := b.Apply(ctx, c)
	b.note(m, err)
	return err == nil
}

// start starts the moves that are ready, until parallel copies are running. It returns how many
// copies it has started.
func (b *batch) start(ctx context.Context, moves []api.Move, running int, cause string) (copies int) {
	handovers := 0
	for _, m := range moves {
		switch {
		case m.State != api.MovePending || m.To == "" || m.Reason != "":
		case placement.IsRefill(m): // it copies nothing yet
			b.erase(ctx, m, erasure.AbsentReplica(b.view.Storage.Volumes[m.UUID], m.From))
		case m.Kind == api.MovePrimary:
			if handovers < b.parallel && b.apply(ctx, m, storage.VolumePrefer{UUID: m.UUID, Node: m.To}) {
				handovers++
			}
		case running+copies < b.parallel &&
			b.apply(ctx, m, storage.ReplicaAdd{Request: uuid.NewString(), UUID: m.UUID, Node: m.To, Replaces: m.From}):
			copies++
			b.Log.Info("replica relocation started", zap.String("cause", cause), zap.String("volume", m.Volume),
				zap.String("from", m.From), zap.String("to", m.To))
			b.Event("replica.added", fmt.Sprintf("%s: adding a replica of volume %s on %s", cause, m.Volume, m.To),
				map[string]any{"volume": m.Volume, "node": m.To, "replaces": m.From, "cause": cause})
		}
	}
	return copies
}

// cancellation returns the order that removes the new replica of a replacement that cannot finish.
// After a forced quorum, that replica may be complete although its record says otherwise.
func cancellation(p *status.View, m api.Move, cause string) erasure.Order {
	return erasure.Replica(erasure.Automatic, p.Storage.Volumes[m.UUID], m.To, uuid.NewString(), m.Reason).IfUnchanged().
		WithEvent(fmt.Sprintf("%s: the new replica of volume %s on %s was removed, because %s", cause, m.Volume, m.To, m.Reason),
			map[string]any{"cause": cause})
}

// cancel carries out a cancellation, unless the gate withholds it.
func (b *batch) cancel(ctx context.Context, m api.Move, cause string) {
	b.erase(ctx, m, cancellation(b.view, m, cause))
}

// erase commits the order for a move, unless the volume has changed or the gate withholds the order.
func (b *batch) erase(ctx context.Context, m api.Move, o erasure.Order) {
	if !b.unchanged(m) {
		return
	}
	if _, err := b.Erase(ctx, o); !erasure.IsWithheld(err) {
		b.note(m, err)
	}
}

// erasures returns the removals of replicas that are due.
func (r *relocator) erasures(p status.View) []erasure.Order {
	c := placement.NewCluster(&p.RelocationInput)
	out := c.Replaced()
	s, _ := r.settings() // the leader task logs the error, and cancels nothing
	var rebuilds, abandoned []api.Move
	if s.healing.On() {
		r.observe(c)
		rebuilds, abandoned = r.heal(c, s.healing)
	}
	for _, m := range rebuilds {
		if placement.IsRefill(m) {
			out = append(out, erasure.AbsentReplica(p.Storage.Volumes[m.UUID], m.From))
		}
	}
	for node := range s.evacuations {
		abandoned = append(abandoned, c.Abandoned(node)...)
	}
	for _, m := range abandoned {
		out = append(out, cancellation(&p, m, ""))
	}
	return out
}

// unfinished returns the number of moves that are neither done nor skipped.
func unfinished(moves []api.Move) (n int) {
	for _, m := range moves {
		if !placement.Finished(m) {
			n++
		}
	}
	return n
}

// document returns the API form of a relocation.
func document(state api.RelocationState, moves []api.Move) api.Relocation {
	d := api.Relocation{APIVersion: api.Version, State: state, Moves: append([]api.Move{}, moves...)}
	for _, m := range moves {
		if m.State != api.MoveSkipped {
			d.Size, d.Copied = d.Size+m.Size, d.Copied+m.Copied
		}
	}
	return d
}
