package storage

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	fsmpr "github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// reservations implements target.Reservations for one volume. Reservations are enforced from a
// local copy of the cluster's record and changed through the Raft log (SAFETY §4).
//
// A request is sent to the control process. It completes when the local copy shows the decision and
// its effects have been applied: unit attentions are queued, victims' commands are aborted, and
// initiators that lost access have no I/O in the backend. Changes that originate elsewhere or were
// skipped get the same treatment, because the required actions follow from the record and from the
// last Seq that this process acted on.
type reservations struct {
	volume string
	gate   *VolumeGate
	clock  env.Clock
	log    *zap.Logger
	ask    func(ctx context.Context, kind string, body any) (ipc.Reply, error) // ipc.Server.Request
	worker func() string                                                       // our incarnation
	// primary sends a request to the worker of the node that serves the volume (forward.go).
	primary func(ctx context.Context, ask []byte) ([]byte, error)
	act     func(ctx context.Context, volume string, r pr.Result) error   // target.Server.Enforce
	clear   func(ctx context.Context, volume string, code scsi.ASC) error // target.Server.ClearTasks
	// forget schedules a reset of the volume's sessions. It does not block.
	forget func()
	wake   func() // wakes the enforcer
	over   <-chan struct{}

	cur  atomic.Pointer[fsmpr.Volume] // never nil; the value is immutable
	turn chan struct{}                // token that serializes requests

	mu struct {
		sync.Mutex
		index   uint64 // of the state that cur is from
		acted   uint64 // Volume.Seq up to which all effects are applied
		busy    bool   // enforce is running
		doubt   bool   // an abandoned request may still be committed
		settles bool   // tidy is clearing doubt or a lost nexus's RESERVE
		changed chan struct{}
	}
}

var noReservations = &fsmpr.Volume{}

// Conflicts implements target.Reservations by checking the local copy of the record.
func (r *reservations) Conflicts(n pr.Nexus, c scsi.Conflict) bool {
	return r.cur.Load().Conflicts(n, c)
}

// Snapshot implements target.Reservations.
func (r *reservations) Snapshot() *pr.State { return &r.cur.Load().State }

// KeepsModes reports that the Raft log stores the mode page values that hosts select (pr.KindModes).
func (r *reservations) KeepsModes() bool { return true }

// Persistent returns true, because registrations survive a power loss whether or not that was
// requested.
func (r *reservations) Persistent() bool { return true }

// start installs the initial record. No notifications are due, because no initiator has used the
// volume on this node yet.
func (r *reservations) start(v *fsmpr.Volume, index uint64) {
	if v == nil {
		v = noReservations
	}
	r.turn = make(chan struct{}, 1)
	r.turn <- struct{}{}
	r.cur.Store(v)
	r.mu.acted, r.mu.index, r.mu.changed = v.Seq, index, make(chan struct{})
}

// set installs the record of a newer state.
func (r *reservations) set(v *fsmpr.Volume, index uint64) {
	if v == nil {
		v = noReservations
	}
	r.cur.Store(v)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.index = index
	if r.mu.acted != v.Seq {
		r.wake()
	}
	r.broadcast()
}

// broadcast wakes the goroutines that wait for a change of the fields guarded by mu. The caller
// holds mu.
func (r *reservations) broadcast() {
	close(r.mu.changed)
	r.mu.changed = make(chan struct{})
}

// enforce applies the effects of the record until this process has caught up with it.
func (r *reservations) enforce(ctx context.Context) {
	for {
		v := r.cur.Load()
		r.mu.Lock()
		from := r.mu.acted
		if from == v.Seq {
			r.mu.busy = false
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		res, lost := v.Since(from)
		if from > v.Seq { // the record was reset
			res, lost = pr.Result{}, true
		}
		if lost {
			// It is no longer known which initiators to notify. An initiator that logs in again is
			// notified that anything may have changed.
			r.log.Warn("resetting sessions because this node missed more reservation changes than the "+
				"cluster state keeps", zap.String("volume", r.volume))
			r.forget()
		}
		for {
			dctx, cancel := context.WithTimeout(ctx, drainTimeout)
			err := r.act(dctx, r.volume, res)
			cancel()
			if err == nil {
				break
			}
			if ctx.Err() != nil {
				r.mu.Lock()
				r.mu.busy = false
				r.mu.Unlock()
				return
			}
			r.log.Error("cannot enforce a reservation change yet", zap.String("volume", r.volume), zap.Error(err))
			res.Notify = nil // the notifications are already queued
		}
		r.mu.Lock()
		r.mu.acted = v.Seq
		r.broadcast()
		r.mu.Unlock()
	}
}

// due reports whether there is something to enforce and no enforcer is running. If so, the caller
// becomes the enforcer.
func (r *reservations) due() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.busy || r.mu.acted == r.cur.Load().Seq {
		return false
	}
	r.mu.busy = true
	return true
}

// lossWait limits how long a closing session waits for its RESERVE to be released. After that, tidy
// releases it.
const lossWait = 2 * time.Second

// Apply implements target.Reservations.
func (r *reservations) Apply(ctx context.Context, q pr.Request) (pr.Result, error) {
	v := r.cur.Load()
	body := ipc.ReserveRequest{Request: &q}
	switch q.Kind {
	case pr.KindReserve:
		if q.Nexus.Port >= fsm.FirstAddressPort && !r.gate.role.Load().Primary {
			return pr.Result{}, target.ErrStandby // the primary could not detect the loss of this session
		}
	case pr.KindNexusLoss:
		if v.Legacy == nil || *v.Legacy != q.Nexus || r.madeElsewhere(v) {
			return pr.Result{}, nil // tidy handles a RESERVE that is still in progress
		}
		body.LegacySeq = v.LegacySeq
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, lossWait)
		defer cancel()
	case pr.KindReset:
		if v.Legacy == nil {
			return pr.Result{}, nil
		}
	case pr.KindPurge:
		// The state machine purges every volume when it applies Fenced. Target-level fencing must
		// not wait for a quorum, and until then no other initiator may use what the victim
		// reserved.
		return pr.Result{}, nil
	}
	if !r.gate.role.Load().Primary {
		return r.forward(ctx, body)
	}
	return r.change(ctx, ipc.ReserveChange, body)
}

// madeElsewhere reports whether a RESERVE was made at a floating address through another worker. A
// session of this worker with the same nexus is then not the session that holds it (SAFETY §4.21).
func (r *reservations) madeElsewhere(v *fsmpr.Volume) bool {
	return v.LegacyWorker != "" && v.LegacyWorker != r.worker() && !mutation.Off(mutation.ReserveNamesWorker)
}

var (
	errNotLeased  = errors.New("the node lease expired")
	errSuperseded = errors.New("this replica is no longer the primary")
)

// change submits one request and waits until it is decided and its effects are applied.
func (r *reservations) change(ctx context.Context, kind string, body ipc.ReserveRequest) (pr.Result, error) {
	select {
	case <-r.turn:
	case <-ctx.Done():
		return pr.Result{}, fmt.Errorf("%w: %w", target.ErrNotReady, ctx.Err())
	case <-r.over:
		return pr.Result{}, fmt.Errorf("%w: the storage worker is shutting down", target.ErrNotReady)
	}
	defer func() { r.turn <- struct{}{} }()
	role := r.gate.role.Load()
	if !role.Primary {
		return pr.Result{}, target.ErrStandby
	}
	body.Volume, body.Epoch = r.volume, role.Epoch

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	wg.Go(func() { r.watch(ctx, cancel) })
	reply, err := r.ask(ctx, kind, body)
	var refused *ipc.RefusedError
	switch {
	case err == nil:
	case errors.As(err, &refused):
		// The request was not decided. Either the volume's epoch or primary has changed, or this
		// control process does not support the request.
		r.log.Warn("the control process rejected a request", zap.String("request", kind),
			zap.String("volume", r.volume), zap.Error(err))
		return pr.Result{}, fmt.Errorf("%w: %w", target.ErrNotReady, err)
	case errors.Is(err, ipc.ErrNotSent):
		return pr.Result{}, fmt.Errorf("%w: %w", target.ErrNotReady, err)
	default:
		r.mu.Lock()
		r.mu.doubt = true
		r.mu.Unlock()
		return pr.Result{}, errors.Join(err, context.Cause(ctx))
	}
	if mutation.Off(mutation.ReserveAppliedFirst) {
		return pr.Result{}, nil
	}
	for {
		v := r.cur.Load()
		r.mu.Lock()
		index, acted, next := r.mu.index, r.mu.acted, r.mu.changed
		r.mu.Unlock()
		decided := v.Last.Worker == r.worker() && v.Last.Seq == reply.Seq
		switch {
		case decided && acted >= v.Last.At:
			r.mu.Lock()
			r.mu.doubt = false // earlier abandoned requests are now void
			r.mu.Unlock()
			// The change is in force, but a node that may no longer serve must not send a status
			// (SAFETY §1.2).
			if r.gate.node.State() != "serving" && !mutation.Off(mutation.ReserveLeased) {
				return pr.Result{}, errNotLeased
			}
			return v.Last.Outcome.Result(), nil
		case !decided && index >= reply.Index && r.cur.Load() == v:
			return pr.Result{},
				fmt.Errorf("volume %s: the cluster state at Raft index %d is missing reservation request %d, which "+
					"was committed at index %d", r.volume, index, reply.Seq, reply.Index)
		}
		select {
		case <-next:
		case <-ctx.Done():
			return pr.Result{}, errors.Join(ctx.Err(), context.Cause(ctx))
		}
	}
}

// watch abandons a request when it may no longer get a response: the node lease expired, the role
// changed, or this process is stopping.
func (r *reservations) watch(ctx context.Context, giveUp context.CancelCauseFunc) {
	epoch := r.gate.role.Load().Epoch
	for {
		left := r.gate.node.LeaseEnd().Sub(r.clock.Now())
		switch role := r.gate.role.Load(); {
		case left <= 0 && !mutation.Off(mutation.ReserveLeased), r.gate.node.State() == "shut":
			giveUp(errNotLeased)
			return
		case !role.Primary || role.Epoch != epoch:
			giveUp(errSuperseded)
			return
		}
		t := time.NewTimer(min(max(left, time.Millisecond), 100*time.Millisecond))
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return
		case <-r.over:
			t.Stop()
			giveUp(errors.New("the storage worker is shutting down"))
			return
		}
	}
}

// cleanUp does background cleanup. It voids an abandoned request and releases the RESERVE of a nexus
// that has no session. alive reports whether a nexus may still have a session. tidy runs in the
// worker's loop, does not block, and reports whether it should be called again soon.
func (r *reservations) cleanUp(ctx context.Context, wg *sync.WaitGroup, alive func(pr.Nexus) bool) (again bool) {
	v := r.cur.Load()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.mu.settles && !r.mu.doubt && v.Legacy == nil {
		return false
	}
	if r.mu.settles || !r.gate.role.Load().Primary || r.gate.node.State() != "serving" {
		return r.mu.settles
	}
	again = r.mu.doubt || v.Legacy != nil
	var kind string
	var body ipc.ReserveRequest
	switch {
	case r.mu.doubt:
		kind = ipc.ReserveBarrier
	case v.Legacy != nil && (r.madeElsewhere(v) || !alive(*v.Legacy)):
		kind = ipc.ReserveChange
		body = ipc.ReserveRequest{Request: &pr.Request{Kind: pr.KindNexusLoss, Nexus: *v.Legacy}, LegacySeq: v.LegacySeq}
	default:
		return again
	}
	r.mu.settles = true
	wg.Go(func() {
		_, err := r.change(ctx, kind, body)
		r.mu.Lock()
		r.mu.settles = false
		r.mu.Unlock()
		if err != nil && ctx.Err() == nil {
			r.log.Warn("cannot clean up stale reservations yet", zap.String("volume", r.volume),
				zap.String("request", kind), zap.Error(err))
		}
	})
	return again
}

// reservationTable holds the reservations of all volumes that have a replica on this node.
type reservationTable struct {
	sync.Mutex
	list  map[string]*reservations // by volume
	state fsmpr.State              // the last one from control
	index uint64
	kick  chan struct{}
}

// install applies a newer state without blocking. Commands are checked against the new state from
// now on, and the enforcer applies the remaining effects.
func (s *reservationTable) install(state *fsmpr.State, index uint64) {
	s.Lock()
	defer s.Unlock()
	if state != nil {
		s.state = *state
	}
	s.index = index
	for id, r := range s.list {
		r.set(s.state.Volumes[id], index)
	}
}

// reservationsOf returns the reservations of a volume. A new instance starts from the newest state
// with no notifications due, because no initiator has used the volume on this node yet.
func (w *worker) reservationsOf(id string, gate *VolumeGate) *reservations {
	w.res.Lock()
	defer w.res.Unlock()
	if r := w.res.list[id]; r != nil {
		return r
	}
	r := &reservations{volume: id, gate: gate, clock: w.clock, log: w.log, act: w.srv.Enforce, ask: w.link.Request,
		worker: w.link.Incarnation, over: w.stopping, clear: w.srv.ClearTasks}
	r.forget = func() { w.resetVolume(id) }
	r.primary = func(ctx context.Context, ask []byte) ([]byte, error) { return w.reps.forwardToPrimary(ctx, id, ask) }
	r.wake = func() {
		select {
		case w.res.kick <- struct{}{}:
		default:
		}
	}
	r.start(w.res.state.Volumes[id], w.res.index)
	if w.res.list == nil {
		w.res.list = map[string]*reservations{}
	}
	w.res.list[id] = r
	return r
}

func (rt *reservationTable) forgetReservations(id string) {
	rt.Lock()
	defer rt.Unlock()
	delete(rt.list, id)
}

// resetVolume makes the worker's loop reset the sessions of the targets that export a volume. The
// enforcer must not wait for those sessions, because their commands may be waiting for the
// enforcer.
func (w *worker) resetVolume(id string) {
	w.mu.Lock()
	w.mu.forget = append(w.mu.forget, id)
	w.mu.Unlock()
	w.checkAll()
}

// enforceLoop applies the effects of reservation changes until ctx is canceled. Each volume gets
// its own goroutine, so that a stuck disk does not delay the others.
func (rt *reservationTable) enforceLoop(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		select {
		case <-rt.kick:
		case <-ctx.Done():
			return
		}
		rt.Lock()
		for _, r := range rt.list {
			if r.due() {
				wg.Go(func() { r.enforce(ctx) })
			}
		}
		rt.Unlock()
	}
}

// cleanUpReservations runs in the worker's loop.
func (w *worker) cleanUpReservations(ctx context.Context, want *desired) (untidy bool) {
	w.res.Lock()
	rs := make([]*reservations, 0, len(w.res.list))
	for _, r := range w.res.list {
		rs = append(rs, r)
	}
	w.res.Unlock()
	for _, r := range rs {
		untidy = r.cleanUp(ctx, &w.wg, func(n pr.Nexus) bool { return w.nexusMayExist(want, n) }) || untidy
	}
	return untidy
}

// nexusMayExist reports whether a nexus may have a session. The result is exact for this node's ports
// and for floating addresses. A nexus on another node's port counts as alive while that node is active.
func (w *worker) nexusMayExist(want *desired, n pr.Nexus) bool {
	if int(n.Port) == want.index || n.Port >= fsm.FirstAddressPort {
		return w.srv.Nexus(n)
	}
	for _, m := range want.members.Members {
		if m.Index == int(n.Port) {
			return m.Active()
		}
	}
	return false
}
