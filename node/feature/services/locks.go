package services

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// lockSetting is the key of the setting that exists while all services are locked. Its value is a
// lockRecord in JSON.
const lockSetting = "services.lock"

type lockRecord struct {
	By    string    `json:"by,omitempty"`
	Since time.Time `json:"since"`
}

// operatorRoutes registers the routes with which operators lock all services, put a node in
// standby, and release a service.
func (s *services) operatorRoutes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteGetServiceLock, func(context.Context, api.Principal, api.None) (api.ServiceLock, error) {
		return s.locked(), nil
	})
	httpapi.Change(mux, api.RouteSetServiceLock, s.lock)
	httpapi.Change(mux, api.RouteSetStandby, s.standby)
	httpapi.Change(mux, api.RouteReleaseService, s.release)
}

func (s *services) lockSetting() (x settings.Value) {
	s.Cluster().Read(func(v machines.View) { x, _ = v.Settings.Get(lockSetting) })
	return x
}

func (s *services) locked() api.ServiceLock {
	x := s.lockSetting()
	if x.Value == "" {
		return api.ServiceLock{APIVersion: api.Version}
	}
	var l lockRecord
	_ = json.Unmarshal([]byte(x.Value), &l) // the lock applies even if its value is malformed
	return api.ServiceLock{APIVersion: api.Version, Locked: true, By: l.By, Since: l.Since}
}

// lock prevents services from starting on any node, or allows them to start again. Once a request
// to lock has returned, only services that were already placed can still start.
func (s *services) lock(ctx context.Context, _ api.Principal, q api.ServiceLock) (api.ServiceLock, error) {
	s.placing.Lock()
	defer s.placing.Unlock()
	have := s.lockSetting()
	if q.Locked == (have.Value != "") {
		return s.locked(), nil
	}
	c := settings.Set{Key: lockSetting, Version: have.Version}
	if q.Locked {
		b, err := json.Marshal(lockRecord{By: q.By, Since: s.Clock.Wall().UTC()})
		if err != nil {
			return api.ServiceLock{}, err
		}
		c.Value = string(b)
	}
	if _, err := s.Apply(ctx, c); err != nil {
		return api.ServiceLock{}, err
	}
	return s.locked(), nil
}

// place assigns a service to a node, unless services have been locked since the plan was computed.
func (s *services) place(ctx context.Context, what string, c service.Place) {
	s.placing.RLock()
	defer s.placing.RUnlock()
	if !s.locked().Locked {
		s.apply(ctx, what, c)
	}
}

// standby excludes a node from service placement, or includes it again.
func (s *services) standby(ctx context.Context, _ api.Principal, req api.Named[api.NodeStandby]) (api.Done, error) {
	q := req.Body
	node := req.Name
	if rec, known := s.Record(node); q.On && known && !rec.Roles.Host {
		return api.Done{}, api.Errorf(api.CodeRefused, "clusteradm node list",
			"node %s does not have the host role, so it runs no services", node)
	}
	text := "node " + node + " has left standby and can run services again"
	if q.On {
		text = "node " + node + " is in standby and will not run services"
	}
	res, err := s.Apply(ctx, service.Standby{Node: node, On: q.On})
	return httpapi.Done(res, err, text)
}

// release records an operator's manual confirmation that no part of a service runs on its last
// node.
func (s *services) release(ctx context.Context, _ api.Principal, req api.Named[api.ServiceRelease]) (api.Service, error) {
	q := req.Body
	name := req.Name
	x := s.cluster().Services.Services[name]
	switch {
	case x == nil || x.Owner == nil:
		return s.show(name)
	case q.Operator == "":
		return api.Service{}, api.Errorf(api.CodeUsage, "",
			"release service: operator is missing; the cluster records who gave the confirmation")
	case q.Confirm != x.Owner.Node:
		return api.Service{}, api.Errorf(api.CodeRefused, advice.Run("service release %s --confirm %s", name, x.Owner.Node),
			"node %s last ran service %s: make sure that no part of the service still runs there, "+
				"then confirm with the name of that node", x.Owner.Node, name)
	}
	why := cmp.Or(q.Reason, "no part of the service runs on the node")
	if _, err := s.Apply(ctx, service.Release{Name: name, Seq: x.Owner.Seq, By: q.Operator, Reason: why}); err != nil {
		return api.Service{}, err
	}
	s.Event("service.released", q.Operator+" confirmed that service "+name+" is not running on "+q.Confirm,
		map[string]any{"service": name, "node": q.Confirm, "operator": q.Operator})
	return s.show(name)
}
