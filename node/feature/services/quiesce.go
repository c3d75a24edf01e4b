package services

import (
	"context"
	"path/filepath"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/service/quiesce"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

// pathQuiesce is the route of a quiesceRequest.
const pathQuiesce = "/v1/cluster/service-quiesce"

// The steps of a service snapshot on the node that runs the service.
const (
	stepPlan = "plan" // only lists the volumes
	stepHold = "hold"
	stepEnd  = "end" // fails unless the hold has lasted
)

// quiesceRequest is a request of the leader to the node that runs a service.
type quiesceRequest struct {
	Step    string        `json:"step"`
	Service string        `json:"service"`
	Attempt string        `json:"attempt"`
	Limit   time.Duration `json:"limit_ns"`
}

// quiesceReply describes the resource.SnapshotPlan of a service.
type quiesceReply struct {
	Volumes  []string `json:"volumes,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
}

// serviceHold is the latest hold of a service on this node.
type serviceHold struct {
	mu      sync.Mutex // held during a step
	attempt string
	hold    *quiesce.Hold
}

// quiesceOn runs a step on a node.
func (s *services) quiesceOn(ctx context.Context, node string, q quiesceRequest) (quiesceReply, error) {
	if node == s.Self().Node {
		return s.quiesceHere(ctx, q)
	}
	p, err := s.Peer(node)
	if err != nil {
		return quiesceReply{}, err
	}
	return api.Call(ctx, s.Client(p), routeQuiesce, q)
}

// routeQuiesce holds the writes of a service on the node for a snapshot, or ends that.
var routeQuiesce = httpapi.NodeRoute[quiesceRequest, quiesceReply]("POST", pathQuiesce, api.ForMembers)

func (s *services) quiesceRoute(ctx context.Context, _ api.Principal, q quiesceRequest) (quiesceReply, error) {
	leader, _ := s.Leader()
	if q.Step != stepEnd { // a former leader may end its own attempt
		if err := httpapi.AsItself(ctx, leader.Name); err != nil {
			return quiesceReply{}, err
		}
	}
	return s.quiesceHere(ctx, q)
}

func (s *services) quiesceHere(ctx context.Context, q quiesceRequest) (reply quiesceReply, err error) {
	if q.Step == stepEnd {
		return reply, s.endHold(q)
	}
	plan, err := s.planSnapshot(q.Service)
	reply = quiesceReply{plan.Volumes, plan.Warnings}
	if err != nil || q.Step != stepHold {
		return reply, err
	}
	entry, _ := s.holds.LoadOrStore(q.Service, &serviceHold{})
	h := entry.(*serviceHold)
	h.mu.Lock()
	defer h.mu.Unlock()
	marker := quiesce.Marker(filepath.Join(statefile.Dir(s.Config.RunDir), q.Service))
	hold, err := quiesce.Begin(ctx, marker, plan.Plan, min(q.Limit, api.LongestFreeze))
	if err != nil {
		return reply, api.Errorf(api.CodeConflict, retrySnapshot, "hold the writes of service %s: %v", q.Service, err)
	}
	h.attempt, h.hold = q.Attempt, hold
	return reply, nil
}

func (s *services) endHold(q quiesceRequest) error {
	if entry, ok := s.holds.Load(q.Service); ok {
		h := entry.(*serviceHold)
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.hold != nil && h.attempt == q.Attempt {
			return h.hold.End()
		}
	}
	return api.Errorf(api.CodeConflict, "", "clusterd on %s was restarted, or the time limit has passed", s.Self().Node)
}

// planSnapshot returns the plan for a service that runs on this node.
func (s *services) planSnapshot(name string) (plan resource.SnapshotPlan, err error) {
	x, node := s.state().Services[name], s.Self().Node
	if x == nil || !runsSteadily(x) || x.Owner.Node != node {
		return plan, api.Errorf(api.CodeConflict, advice.Run("service show %s", name), "service %s is not running on %s",
			name, node)
	}
	plan, err = resource.PlanSnapshot(&x.Spec, s.volumeFinder(), s.Config.DataDir, s.Config.RunDir, s.Config.VolumeDir())
	switch {
	case err != nil:
		err = api.Errorf(api.CodeRefused, advice.Run("service show %s", name), "cannot take a snapshot of service %s: %v",
			name, err)
	case len(plan.Filesystems) == 0:
		err = api.Errorf(api.CodeRefused, "clusteradm snapshot create VOLUME NAME",
			"service %s has no writable filesystem on a volume of the cluster, so there is nothing to freeze", name)
	}
	return plan, err
}

// volumeFinder returns a function that knows the current volumes.
func (s *services) volumeFinder() resource.VolumeFinder {
	uuids := map[string]string{}
	for id, v := range s.Storage().Volumes {
		uuids[id], uuids[v.Name], uuids["naa."+v.Identity.NAA] = id, id, id
	}
	return func(name string) string { return uuids[name] }
}

// runsSteadily reports whether a service is started, and is neither being stopped nor edited.
func runsSteadily(x *service.Service) bool {
	o := x.Owner
	return o != nil && o.Phase == service.Started && o.Stop == "" && o.Previous == nil && !o.Fenced
}
