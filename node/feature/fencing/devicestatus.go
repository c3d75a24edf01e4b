package fencing

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/fence/plan"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

const (
	// statusTimeout limits one status action.
	statusTimeout = 20 * time.Second
	// statusBudget is the time after which DeviceStatuses starts no further action.
	statusBudget = 25 * time.Second
)

// statusQuery selects a step of a node's fence method.
type statusQuery struct {
	Node   string `json:"node"`
	Method string `json:"method"`
	Device string `json:"device"`
	Plug   string `json:"plug"`
}

// plannedQuery is a statusQuery with the nodes that may run its method, in order of preference.
type plannedQuery struct {
	statusQuery
	executors []string
	// unusable is set if the devices of the method admit no executor.
	unusable bool
}

var routeDeviceStatus = func() api.Endpoint[statusQuery, api.FenceDeviceStatus] {
	r := httpapi.NodeRoute[statusQuery, api.FenceDeviceStatus]("POST", "/v1/cluster/fence-device-status", api.ForMembers)
	r.Format, r.Feature = clusterformat.ClusterCheck, "the check of a cluster"
	return r
}()

// DeviceStatuses runs the status action, and no other, for each plug in the fence methods of all nodes. Each action runs
// on a node that could also fence with that device. A device gets one action at a time, because many power switches
// allow only one login. DeviceStatuses works only on the leader.
func (fe *Fences) DeviceStatuses(ctx context.Context) ([]api.FenceDeviceStatus, error) {
	byDevice, err := fe.planQueries(ctx)
	if err != nil {
		return nil, err
	}
	var out []api.FenceDeviceStatus
	var mu sync.Mutex
	var devices sync.WaitGroup
	end := fe.Clock.Now().Add(statusBudget)
	for _, queries := range byDevice {
		devices.Go(func() {
			for _, q := range queries {
				s := api.FenceDeviceStatus{Skipped: "the device took too long for the other nodes"}
				if fe.Clock.Now() < end {
					s = fe.queryDevice(ctx, q)
				}
				s.Device, s.Node, s.Plug = q.Device, q.Node, q.Plug
				mu.Lock()
				out = append(out, s)
				mu.Unlock()
			}
		})
	}
	devices.Wait()
	slices.SortFunc(out, func(a, b api.FenceDeviceStatus) int {
		return cmp.Or(cmp.Compare(a.Device, b.Device), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Plug, b.Plug))
	})
	return out, nil
}

// planQueries returns the queries of each device.
func (fe *Fences) planQueries(ctx context.Context) (map[string][]plannedQuery, error) {
	var nodes []members.Record
	fe.Cluster().Read(func(v machines.View) { nodes = v.Members.State().List() })
	var candidates []plan.Candidate
	for _, r := range nodes {
		if r.Status != members.Left {
			candidates = append(candidates, plan.Candidate{Node: r.Name, Leader: r.Name == fe.Self().Node})
		}
	}
	byDevice := map[string][]plannedQuery{}
	for _, n := range nodes {
		var ways fencing.Ways
		fe.Cluster().Read(func(v machines.View) { ways = v.Fencing.Ways(n.Name) })
		for _, w := range ways.Ways {
			steps, err := fe.Fencer.Steps(ctx, fencing.Attempt{Node: n.Name, Device: w.Name})
			if err != nil {
				return nil, err
			}
			addQueries(byDevice, n.Name, plan.Planned{Name: w.Name, Steps: steps}, candidates)
		}
	}
	return byDevice, nil
}

// addQueries adds a query for each plug of a node's method, unless another method has led to the same one.
func addQueries(byDevice map[string][]plannedQuery, node string, method plan.Planned, candidates []plan.Candidate) {
	executors := method.Executors(node, candidates)
	for _, s := range method.Steps {
		q := plannedQuery{statusQuery{node, method.Name, s.Device, s.Plug}, executors, len(executors) == 0 && len(s.Executors) > 0}
		if !slices.ContainsFunc(byDevice[s.Device], func(o plannedQuery) bool {
			return o.Node == node && o.Plug == s.Plug && o.unusable == q.unusable
		}) {
			byDevice[s.Device] = append(byDevice[s.Device], q)
		}
	}
}

// queryDevice chooses the node that runs the status action, and returns its result.
func (fe *Fences) queryDevice(ctx context.Context, q plannedQuery) (s api.FenceDeviceStatus) {
	if q.unusable {
		return api.FenceDeviceStatus{Error: "no other member may use all devices of its method " + q.Method + ", and a node cannot fence itself"}
	}
	if d, _ := fe.Fencer.Device(q.Device); !slices.Contains(d.Actions, string(agent.Status)) {
		return api.FenceDeviceStatus{Skipped: "its agent has no status action"}
	}
	leases := fe.Table.Leases()
	i := slices.IndexFunc(q.executors, func(node string) bool { return leases[node].Left > 0 })
	if i < 0 {
		return api.FenceDeviceStatus{Skipped: "no other node that may use the device is online"}
	}
	by, err := q.executors[i], error(nil)
	if by == fe.Self().Node {
		s, err = fe.runStatus(ctx, q.statusQuery)
	} else {
		s, err = fe.requestStatus(ctx, by, q.statusQuery)
	}
	switch {
	case err == nil:
	case api.AsError(err).Code == api.CodeUnreachable, api.AsError(err).Code == api.CodeTimeout: // the check names that node
		s = api.FenceDeviceStatus{Skipped: by + " did not respond: " + api.AsError(err).Message}
	default:
		s = api.FenceDeviceStatus{Error: "the agent did not run: " + api.AsError(err).Message}
	}
	s.By = by
	return s
}

func (fe *Fences) requestStatus(ctx context.Context, executor string, q statusQuery) (api.FenceDeviceStatus, error) {
	p, err := fe.Peer(executor)
	if err != nil {
		return api.FenceDeviceStatus{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout+3*time.Second)
	defer cancel()
	return api.Call(ctx, fe.Client(p), routeDeviceStatus, q)
}

func (fe *Fences) serveDeviceStatus(ctx context.Context, _ api.Principal, q statusQuery) (api.FenceDeviceStatus, error) {
	leader, _ := fe.Leader()
	if err := httpapi.AsItself(ctx, leader.Name); err != nil {
		return api.FenceDeviceStatus{}, err
	}
	return fe.runStatus(ctx, q)
}

// runStatus runs the status action on this node.
func (fe *Fences) runStatus(ctx context.Context, q statusQuery) (s api.FenceDeviceStatus, _ error) {
	steps, err := fe.Fencer.Steps(ctx, fencing.Attempt{Node: q.Node, Device: q.Method})
	if err != nil {
		return s, err
	}
	i := slices.IndexFunc(steps, func(s plan.Step) bool { return s.Device == q.Device && s.Plug == q.Plug })
	if i < 0 {
		return s, api.Errorf(api.CodeNotFound, "", "the fence method %s of %s has changed", q.Method, q.Node)
	}
	request := steps[i].Request(q.Node)
	request.Action, request.Delay = agent.Status, 0
	limited, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	res, err := fe.Fencer.Agents.Run(limited, request)
	switch d, _ := fe.Fencer.Device(q.Device); {
	case err == nil && (res.OK() || res.Power == agent.PowerOff):
		// For a device that blocks access to storage, "off" is no statement about the node's power.
		s.Off = res.Power == agent.PowerOff && !d.Unfence && !slices.Contains(fencing.Builtin, d.Agent)
	case limited.Err() != nil:
		s.Error = "no response within " + statusTimeout.String()
	case err != nil:
		s.Error = err.Error()
	default:
		s.Error = res.Why
	}
	return s, ctx.Err()
}
