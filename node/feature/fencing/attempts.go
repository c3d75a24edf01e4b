package fencing

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/fence/plan"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// Fencer runs fence attempts and unfencing on this node.
type Fencer struct {
	localnode.Base
	Agents *agent.Runner
	// SealingKey returns the sealing key with the given ID. It may fetch the key from other nodes.
	SealingKey func(ctx context.Context, id string) (seal.Key, error)

	executing atomic.Bool // Execute has skipped the attempts of earlier processes
	unfencing sync.Mutex  // serializes calls to Unfence
	mu        struct {
		sync.Mutex
		unfenced unfenced
	}
}

// PathEnd is the internal route on which an executor reports the result of an attempt to the
// leader.
const PathEnd = "/v1/cluster/fence-end"

// Execute runs the fence attempts that the Raft log assigns to this node. Every member calls it. An
// attempt that an earlier process of this node began is left to reach its deadline, because the
// agent that the earlier process started may still act.
func (f *Fencer) Execute(ctx context.Context) {
	began := map[uint64]bool{}
	for {
		_, _, next := f.Cluster().Changed()
		if f.CaughtUp() {
			me := f.Self().Node
			for _, a := range f.Attempts() {
				if a.Executor != me || began[a.ID] {
					continue
				}
				began[a.ID] = true
				if !f.executing.Load() {
					f.Log.Warn("fence attempt was started by an earlier control process; waiting for its deadline",
						zap.Uint64("attempt", a.ID), zap.String("victim", a.Node))
					continue
				}
				f.Go(func() { f.attempt(ctx, a) })
			}
			f.executing.Store(true)
			select {
			case <-next:
				continue
			case <-ctx.Done():
				return
			}
		}
		if f.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return
		}
	}
}

// Ready reports whether this node would run an attempt that was assigned to it now. An attempt that
// is assigned before the node is ready is left to reach its deadline.
func (f *Fencer) Ready() bool { return f.executing.Load() && f.LeaseLeft() > 0 }

// Attempts returns the attempts that are running on any node.
func (f *Fencer) Attempts() (out []fencing.Attempt) {
	f.Cluster().Read(func(v machines.View) { out = v.Fencing.Running() })
	return out
}

// attempt runs the steps of one attempt and records the result in the Raft log. The steps are
// canceled when this node's lease expires, because an executor that is no longer a member must not
// power-cycle any node (SAFETY §3). They are also canceled before the attempt's deadline, whatever
// caused the delay. After the deadline the leader abandons the attempt, and the victim may be
// admitted again.
func (f *Fencer) attempt(ctx context.Context, a fencing.Attempt) {
	log := f.Log.With(zap.Uint64("attempt", a.ID), zap.String("victim", a.Node), zap.String("method", a.Device))
	// A node that holds a lease has applied everything that was committed one lease period ago
	// (granter, onGrant). So the attempt began at most one lease period before this node sees it.
	seen := f.Clock.Now()
	if f.LeaseLeft() <= 0 {
		log.Warn("cannot run the fence attempt because this node has no lease; waiting for its deadline")
		return
	}
	rctx, cancel := f.underLease(ctx, seen.Add(drive.Executor(&a, f.LongestLease())))
	defer cancel()
	end := fencing.FenceEnd{Attempt: a.ID, Outcome: fencing.Failed, ExitCode: -1}
	steps, err := f.Steps(rctx, a)
	if err != nil {
		end.Output = err.Error()
	} else {
		end = f.runSteps(rctx, log, a, steps)
	}
	end.Now = f.Clock.Wall()
	if len(end.Output) > fencing.MaxOutput {
		end.Output = strings.ToValidUTF8(end.Output[len(end.Output)-fencing.MaxOutput:], "?")
	}
	log.Info("fence attempt finished", zap.String("outcome", string(end.Outcome)), zap.String("output", end.Output))
	// Keep trying to report the result for as long as the leader waits for it.
	for f.Clock.Now() < seen.Add(a.Deadline.Sub(a.Started)) && ctx.Err() == nil {
		if err = f.ToLeader(ctx, routeEnd.With(end), func() error { _, err := f.Apply(ctx, end); return err }); err == nil {
			return
		}
		log.Debug("cannot record the result of a fence attempt yet", zap.Error(err))
		_ = f.Clock.Sleep(ctx, 100*time.Millisecond)
	}
	log.Warn("the result of a fence attempt was not recorded before its deadline", zap.Error(err))
}

var errAttemptLate = errors.New("the fence attempt is about to reach its deadline")

// underLease returns a context that is canceled when this node's lease expires, or at end if that
// comes first.
func (f *Fencer) underLease(ctx context.Context, end env.Boot) (context.Context, context.CancelFunc) {
	rctx, cancel := context.WithCancelCause(ctx)
	stop := func() {}
	if !mutation.Off(mutation.ExecutorKeepsTime) { // the agent's keeper process must know the deadline in advance
		rctx, stop = context.WithTimeoutCause(rctx, end.Sub(f.Clock.Now()), errAttemptLate)
	}
	f.Go(func() {
		for rctx.Err() == nil {
			left := f.LeaseLeft()
			if left <= 0 && !mutation.Off(mutation.ExecutorEndsWithLease) {
				cancel(errors.New("the lease of the node that runs the fence agent has expired"))
				return
			}
			over := end.Sub(f.Clock.Now())
			if over <= 0 && !mutation.Off(mutation.ExecutorKeepsTime) {
				cancel(errAttemptLate)
				return
			}
			_ = f.Clock.Sleep(rctx, min(max(min(left, over), time.Millisecond), 50*time.Millisecond))
		}
	})
	return rctx, func() { cancel(nil); stop() }
}

// Steps returns the steps of the attempt's method, with the secrets of the devices filled in.
func (f *Fencer) Steps(ctx context.Context, a fencing.Attempt) ([]plan.Step, error) {
	var ways fencing.Ways
	var devices []fencing.Device
	f.Cluster().Read(func(v machines.View) { ways, devices = v.Fencing.Ways(a.Node), v.Fencing.Devices() })
	return f.stepsOf(ctx, a, ways, devices)
}

// stepsOf is Steps for a configuration that the caller has read. It adds the secrets to devices.
func (f *Fencer) stepsOf(ctx context.Context, a fencing.Attempt, ways fencing.Ways, devices []fencing.Device) ([]plan.Step, error) {
	secrets, err := f.Secrets(ctx, devices)
	if err != nil {
		return nil, err
	}
	for i := range devices {
		if devices[i].Params == nil {
			devices[i].Params = map[string]string{}
		}
		maps.Copy(devices[i].Params, secrets[devices[i].Name])
	}
	p, err := drive.PlanOf(ways, devices)
	if err != nil {
		return nil, err
	}
	for _, pm := range p.Methods {
		if pm.Name == a.Device {
			for i := range pm.Steps {
				pm.Steps[i].Secrets = slices.Collect(maps.Values(secrets[pm.Steps[i].Device]))
			}
			return pm.Steps, nil
		}
	}
	return nil, fmt.Errorf("node %s no longer has the fence method %s", a.Node, a.Device)
}

// runSteps runs the steps in order until the method has failed or all steps are done.
func (f *Fencer) runSteps(ctx context.Context, log *zap.Logger, a fencing.Attempt, steps []plan.Step) fencing.FenceEnd {
	end := fencing.FenceEnd{Attempt: a.ID, Outcome: fencing.Failed, ExitCode: -1}
	method := plan.Planned{Name: a.Device, Kind: fencing.Agent, Steps: steps}
	var ok []bool
	var said []string
	for _, s := range steps {
		log.Info("running fence step", zap.String("step", s.String()), zap.String("agent", s.Agent))
		res, err := f.Agents.Run(ctx, s.Request(a.Node))
		line := s.String() + ": "
		if err != nil {
			line += err.Error()
		} else {
			line += string(res.Outcome)
			if res.Why != "" {
				line += ": " + res.Why
			}
			if res.Output != "" {
				line += "\n" + res.Output
			}
			end.ExitCode = res.ExitCode
		}
		said = append(said, line)
		ok = append(ok, err == nil && res.OK())
		if done, good := method.Outcome(ok); done && !good {
			if err == nil && res.Outcome == fencing.TimedOut {
				end.Outcome = fencing.TimedOut
			}
			break
		}
	}
	if _, good := method.Outcome(ok); good && method.Fenced(ok) {
		end.Outcome = fencing.OK
	}
	end.Output = strings.Join(said, "\n")
	return end
}

// Device returns the record of the named fence device.
func (f *Fencer) Device(name string) (d fencing.Device, ok bool) {
	f.Cluster().Read(func(v machines.View) {
		for _, x := range v.Fencing.Devices() {
			if x.Name == name {
				d, ok = x, true
			}
		}
	})
	return d, ok
}
