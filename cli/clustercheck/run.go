package clustercheck

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

const (
	// requestTimeout limits a request that measures nothing.
	requestTimeout = 20 * time.Second
	// stepTimeout limits a step. The leader gives up on a node earlier, so this limit only catches a leader that hangs.
	stepTimeout = 30 * time.Second
	// fenceTimeout is stepTimeout for the fence devices.
	fenceTimeout = 55 * time.Second
	// attempts is how often a request is sent if the leader fails meanwhile.
	attempts = 3
)

// Options configures a check.
type Options struct {
	// Uses has values of api.CheckUses.
	Uses []string
	// Progress receives a description of each step when it begins.
	Progress func(step string)
}

type check struct {
	Options
	client *api.Client
	id     string
	m      Measurements
}

// Run checks a cluster. It returns an error only if it could not finish. It deletes its scratch volumes even after ctx
// has ended.
func Run(ctx context.Context, client *api.Client, o Options) (*Report, error) {
	c, began := &check{Options: o, client: client, id: uuid.NewString()}, time.Now()
	c.Progress("contacting the cluster")
	if _, err := c.step(ctx, api.CheckStep{Kind: api.CheckClaim}); err != nil {
		return nil, err
	}
	defer c.holdClaim(ctx)()
	status, err := c.status(ctx)
	if err != nil {
		return nil, err
	}
	c.m = Measurements{Uses: o.Uses, Problems: len(status.Problems),
		SystemDiskAccepted: slices.ContainsFunc(status.Acknowledged, func(p api.Problem) bool {
			return p.Code == api.ProblemClusterReplicasOnSystemDisk
		})}
	for _, n := range status.Nodes {
		if n.State != api.NodeLeft {
			c.m.Nodes = append(c.m.Nodes, Node{Name: n.Name, Drained: n.Drained,
				Storage: slices.Contains(n.Roles, "storage"), Host: slices.Contains(n.Roles, "host")})
		}
	}
	c.noteOffline(status)
	if err := c.measure(ctx); err != nil {
		return nil, err
	}
	r := &Report{Cluster: status.Cluster, Took: time.Since(began), Verdict: Judge(&c.m), Measurements: c.m}
	r.OK = len(r.Findings) == 0
	return r, nil
}

// measure runs all steps. The fence devices are queried meanwhile, because they can be slow and carry no load.
func (c *check) measure(ctx context.Context) error {
	var fencing sync.WaitGroup
	defer fencing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var fence api.CheckResult
	var fenceErr error
	fencing.Go(func() { fence, fenceErr = c.step(ctx, api.CheckStep{Kind: api.CheckFence}) })
	for _, stage := range []func(context.Context) error{c.inspectNodes, c.measureDisks, c.measureLinks, c.measureVolumes} {
		if err := stage(ctx); err != nil {
			return err
		}
	}
	c.Progress("waiting for the fence devices")
	if fencing.Wait(); fenceErr != nil {
		return fenceErr
	}
	c.m.Fence = fence.Fence
	status, err := c.status(ctx) // a node that has failed meanwhile explains the errors of the others
	c.noteOffline(status)
	return err
}

func (c *check) status(ctx context.Context) (api.Status, error) {
	return retry(ctx, requestTimeout, func(ctx context.Context) (api.Status, error) {
		s, err := api.Call(ctx, c.client, api.RouteGetStatus, api.None{})
		if err == nil && s.Stale {
			err = api.Errorf(api.CodeNoQuorum, "clusteradm quorum show", "the cluster has no quorum")
		}
		return s, err
	})
}

func (c *check) noteOffline(status api.Status) {
	for _, s := range status.Nodes {
		i := slices.IndexFunc(c.m.Nodes, func(n Node) bool { return n.Name == s.Name })
		if i < 0 {
			continue
		}
		c.m.Nodes[i].Drained = c.m.Nodes[i].Drained || s.Drained
		if s.State != api.NodeOnline && s.State != api.NodeSuspect {
			c.m.Nodes[i].NoResponse = "its state is " + string(s.State)
		}
	}
}

// holdClaim keeps other checks from running until the returned function is called.
func (c *check) holdClaim(ctx context.Context) (release func()) {
	const interval = api.CheckClaimLifetime / 4
	send := func(ctx context.Context, kind api.CheckStepKind) {
		ctx, cancel := context.WithTimeout(ctx, interval)
		defer cancel()
		// The next step reports a lost claim, and a claim that is not released expires.
		_, _ = api.Call(ctx, c.client, api.RouteRunCheckStep, api.CheckStep{Run: c.id, Kind: kind})
	}
	ctx, stop := context.WithoutCancel(ctx), make(chan struct{})
	var renewing sync.WaitGroup
	renewing.Go(func() {
		for {
			select {
			case <-time.After(interval):
				send(ctx, api.CheckClaim)
			case <-stop:
				send(ctx, api.CheckRelease)
				return
			}
		}
	})
	return func() { close(stop); renewing.Wait() }
}

// retry repeats a request that has failed for lack of a leader.
func retry[R any](ctx context.Context, timeout time.Duration, request func(context.Context) (R, error)) (R, error) {
	for attempt := 1; ; attempt++ {
		limited, cancel := context.WithTimeout(ctx, timeout)
		r, err := request(limited)
		cancel()
		if err == nil || attempt == attempts ||
			!slices.Contains([]api.Code{api.CodeNoQuorum, api.CodeTimeout, api.CodeUnreachable}, api.AsError(err).Code) {
			return r, err
		}
		if (env.Real{}).Sleep(ctx, time.Second) != nil {
			return r, ctx.Err()
		}
	}
}

func (c *check) step(ctx context.Context, q api.CheckStep) (api.CheckResult, error) {
	q.Run = c.id
	timeout := stepTimeout
	if q.Kind == api.CheckFence {
		timeout = fenceTimeout
	}
	return retry(ctx, timeout, func(ctx context.Context) (api.CheckResult, error) {
		return api.Call(ctx, c.client, api.RouteRunCheckStep, q)
	})
}

// runSteps runs steps of different nodes concurrently. It passes each result to record, unless its node has not
// responded.
func (c *check) runSteps(ctx context.Context, steps []api.CheckStep, record func(api.CheckStep, api.CheckResult)) error {
	results, errs := make([]api.CheckResult, len(steps)), make([]error, len(steps))
	var all sync.WaitGroup
	for i, q := range steps {
		all.Go(func() { results[i], errs[i] = c.step(ctx, q) })
	}
	if all.Wait(); errors.Join(errs...) != nil {
		return errs[slices.IndexFunc(errs, func(err error) bool { return err != nil })]
	}
	for i, q := range steps {
		if why := results[i].NoResponse; why != "" {
			c.m.node(q.Node).NoResponse = why
		} else {
			record(q, results[i])
		}
	}
	return nil
}

// stepsFor returns the step q for each selected node that responds.
func (c *check) stepsFor(q api.CheckStep, selected func(*Node) bool) (steps []api.CheckStep) {
	for i := range c.m.Nodes {
		if n := &c.m.Nodes[i]; n.NoResponse == "" && selected(n) {
			q.Node = n.Name
			steps = append(steps, q)
		}
	}
	return steps
}

func (c *check) inspectNodes(ctx context.Context) error {
	c.Progress("inspecting the nodes")
	steps := c.stepsFor(api.CheckStep{Kind: api.CheckInspect, Uses: c.Uses}, func(*Node) bool { return true })
	return c.runSteps(ctx, steps, func(q api.CheckStep, r api.CheckResult) { c.m.node(q.Node).Setup = *r.Setup })
}

// measureDisks measures all disks at once. It measures a slow disk again and keeps its better figures, so that a
// moment of other load causes no finding.
func (c *check) measureDisks(ctx context.Context) error {
	record := func(q api.CheckStep, r api.CheckResult) {
		n := c.m.node(q.Node)
		if was, now := n.speed(), r.Disk.Speed; was != nil && now != nil {
			*now = api.WriteSpeed{Commit: min(was.Commit, now.Commit), CommitsPerSecond: max(was.CommitsPerSecond, now.CommitsPerSecond),
				BytesPerSecond: max(was.BytesPerSecond, now.BytesPerSecond)}
		}
		n.Disk = r.Disk
	}
	c.Progress("measuring the data disks")
	q := api.CheckStep{Kind: api.CheckDisk}
	if err := c.runSteps(ctx, c.stepsFor(q, func(n *Node) bool { return n.Storage }), record); err != nil {
		return err
	}
	return c.runSteps(ctx, c.stepsFor(q, func(n *Node) bool { return c.m.diskSlowness(n) != "" }), record)
}
