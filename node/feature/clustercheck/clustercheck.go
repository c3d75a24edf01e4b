// Package clustercheck runs the steps of "clusteradm cluster check" on the nodes. The command chooses the steps and
// judges their results (cli/clustercheck). Every step goes through the leader, which admits one check at a time.
// No step changes the cluster state, and a step ends when its request ends.
package clustercheck

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// stepTimeouts has the time for which the leader waits for each kind of step that runs on a node.
var stepTimeouts = map[api.CheckStepKind]time.Duration{
	api.CheckInspect: 10 * time.Second,
	api.CheckDisk:    diskTimeout + 5*time.Second,
	api.CheckLink:    15 * time.Second,
}

var routeStep = func() api.Endpoint[api.CheckStep, api.CheckResult] {
	r := httpapi.NodeRoute[api.CheckStep, api.CheckResult]("POST", "/v1/cluster/check-step", api.ForMembers)
	r.Format, r.Feature = clusterformat.ClusterCheck, "the check of a cluster"
	return r
}()

type checker struct {
	feature.Deps
	fenceStatuses func(context.Context) ([]api.FenceDeviceStatus, error)
	claim         claim
	diskSlot      chan struct{} // is full while this node measures its disk
}

// New returns the feature. The function fenceStatuses queries all fence devices.
func New(deps feature.Deps, fenceStatuses func(context.Context) ([]api.FenceDeviceStatus, error)) feature.Feature {
	c := &checker{Deps: deps, fenceStatuses: fenceStatuses, diskSlot: make(chan struct{}, 1)}
	return feature.Feature{Routes: func(mux *httpapi.Router) {
		httpapi.Change(mux, api.RouteRunCheckStep, c.runStep)
		httpapi.Direct(mux, routeStep, c.serveStep)
	}}
}

// claim records which check is running. A new leader starts without one, and admits the check whose step arrives first.
type claim struct {
	mu    sync.Mutex
	run   string
	until env.Boot
}

// extend lets run hold the claim for the given time, unless another check holds it.
func (c *claim) extend(run string, now env.Boot, lifetime time.Duration) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.run != run && now < c.until {
		return api.Errorf(api.CodeConflict, "wait until it has ended, and repeat the command",
			"another check is running, or was killed less than %v ago", api.CheckClaimLifetime)
	}
	c.run, c.until = run, now.Add(lifetime)
	return nil
}

// runStep runs on the leader.
func (c *checker) runStep(ctx context.Context, _ api.Principal, q api.CheckStep) (out api.CheckResult, err error) {
	if err := c.validate(q); err != nil {
		return out, err
	}
	lifetime := api.CheckClaimLifetime
	if q.Kind == api.CheckRelease {
		lifetime = 0
	}
	if err := c.claim.extend(q.Run, c.Clock.Now(), lifetime); err != nil {
		return out, err
	}
	switch q.Kind {
	case api.CheckClaim, api.CheckRelease:
	case api.CheckFence:
		out.Fence, err = c.fenceStatuses(ctx)
	default:
		if out, err = c.requestStep(ctx, q); err != nil {
			out, err = api.CheckResult{NoResponse: api.AsError(err).Message}, ctx.Err()
		}
	}
	if _, leading := c.Leader(); !leading { // the nodes have refused its requests, which is not their fault
		return out, api.Errorf(api.CodeNoQuorum, "repeat the request", "the leader has changed during a step of the check")
	}
	out.APIVersion = api.Version
	return out, err
}

func (c *checker) validate(q api.CheckStep) error {
	if uuid.Validate(q.Run) != nil {
		return api.Errorf(api.CodeUsage, "", "invalid run %q: must be a UUID", q.Run)
	}
	for _, use := range q.Uses {
		if !slices.Contains(api.CheckUses, use) {
			return api.Errorf(api.CodeUsage, "", "invalid use %q: must be one of %s", use, strings.Join(api.CheckUses, ", "))
		}
	}
	if slices.Contains([]api.CheckStepKind{api.CheckClaim, api.CheckRelease, api.CheckFence}, q.Kind) {
		return nil
	}
	node, known := c.Record(q.Node)
	switch {
	case stepTimeouts[q.Kind] == 0:
		return api.Errorf(api.CodeUsage, "", "invalid kind %q: must be claim, release, inspect, disk, link or fence", q.Kind)
	case !known:
		return api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", q.Node)
	case q.Kind != api.CheckInspect && !node.Roles.Storage:
		return api.Errorf(api.CodeUsage, "clusteradm node list", "%s is not a storage node", q.Node)
	case q.Kind == api.CheckLink && (q.Peer == q.Node || c.replicationPorts(q.Peer)[q.Network] == ""):
		return api.Errorf(api.CodeUsage, "clusteradm node list -o wide",
			"invalid peer %q: must be another storage node with an address on the network %q", q.Peer, q.Network)
	}
	return nil
}

// requestStep runs a step on the node that it names.
func (c *checker) requestStep(ctx context.Context, q api.CheckStep) (api.CheckResult, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeouts[q.Kind])
	defer cancel()
	if q.Node == c.Self().Node {
		return c.runHere(ctx, q)
	}
	p, err := c.Peer(q.Node)
	if err != nil {
		return api.CheckResult{}, err
	}
	return api.Call(ctx, c.Client(p), routeStep, q)
}

func (c *checker) serveStep(ctx context.Context, _ api.Principal, q api.CheckStep) (api.CheckResult, error) {
	leader, _ := c.Leader()
	if err := httpapi.AsItself(ctx, leader.Name); err != nil {
		return api.CheckResult{}, err
	}
	return c.runHere(ctx, q)
}

func (c *checker) runHere(ctx context.Context, q api.CheckStep) (out api.CheckResult, _ error) {
	switch q.Kind {
	case api.CheckInspect:
		out.Setup = c.inspect(ctx, q.Uses)
	case api.CheckDisk:
		out.Disk = c.measureDisk(ctx)
	case api.CheckLink:
		out.Link = c.measureLink(ctx, q.Peer, q.Network)
	default:
		return out, api.Errorf(api.CodeUsage, "", "invalid kind %q: must be inspect, disk or link", q.Kind)
	}
	return out, ctx.Err()
}
