package services

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/existing"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// checkName returns an error for an invalid service name. The error suggests a valid name.
func checkName(name string) error {
	if name != "" && fsm.PlainName(name) == name {
		return nil
	}
	return httpapi.Error(fsm.BadName(fmt.Sprintf("invalid service name %.80q: must be 1 to 64 letters, digits, '-', "+
		"'_' and '.', and begin with a letter or a digit", name),
		"clusteradm service add", name))
}

// commandOf returns the command that an api.ServiceAdd requests, and the edit to apply to it.
func commandOf(q api.ServiceAdd) (service.Define, *api.ServiceEdit, error) {
	if err := checkName(q.Name); err != nil {
		return service.Define{}, nil, err
	}
	if len(q.Nodes) > 0 {
		q.Settings.Nodes = &q.Nodes
	}
	if err := checkRequestSize(q.RequestID, q.Resources, &q.Settings); err != nil {
		return service.Define{}, nil, err
	}
	spec := service.Spec{Name: q.Name, Domain: service.Domain{Failback: q.Failback}}
	for _, x := range q.Resources {
		spec.Resources = append(spec.Resources, resourceOf(x))
	}
	return service.Define{Request: cmp.Or(q.RequestID, uuid.NewString()), Spec: spec, Disabled: q.Disabled}, &q.Settings, nil
}

func (s *services) add(ctx context.Context, _ api.Principal, q api.ServiceAdd) (api.Service, error) {
	c, settings, err := commandOf(q)
	if err != nil {
		return api.Service{}, err
	}
	s.defining.Lock()
	defer s.defining.Unlock()
	if old := s.state().Services[c.Spec.Name]; old != nil {
		if old.Request == c.Request {
			return s.show(old.Name)
		}
		// The command is not proposed, because the Raft log would keep its unsealed secrets.
		return api.Service{}, s.compare(ctx, old, c.Spec, settings)
	}
	return s.define(ctx, c, settings, nil)
}

// compare returns the error for a request that would add the service old again. The error says whether the
// request is identical, unless the service's secrets cannot be read. A release series is not compared,
// because it describes the data at the first start.
func (s *services) compare(ctx context.Context, old *service.Service, wanted service.Spec, settings *api.ServiceEdit) error {
	exists := httpapi.Error(service.NameTaken(old.Name))
	has, err := s.Keys.OpenService(ctx, &old.Spec)
	if err != nil {
		return exists
	}
	if wanted, err = edited(wanted, settings); err == nil {
		wanted, err = secret.Inherit(&wanted, &has)
	}
	if err != nil {
		return existing.Differences{"settings"}.Explain(exists)
	}
	var d existing.Differences
	d.Compare("resources", has.Resources, wanted.Resources)
	has.Resources, wanted.Resources, has.Sealed = nil, nil, nil
	d.Compare("settings", has, wanted)
	return d.Explain(exists)
}

// check makes those checks of add that need neither the service's volumes nor its agents, so that a
// caller can find a mistake before it creates the volumes.
func (s *services) check(ctx context.Context, _ api.Principal, q api.ServiceAdd) (api.Done, error) {
	c, settings, err := commandOf(q)
	if err != nil {
		return api.Done{}, err
	}
	name := c.Spec.Name
	if s.state().Services[name] != nil {
		return api.Done{}, service.NameTaken(name)
	}
	if c.Spec, err = edited(c.Spec, settings); err == nil {
		err = cmp.Or(c.ValidateOpen(), resource.CheckNew(&c.Spec))
	}
	if err != nil {
		return api.Done{}, invalidService(name, "clusteradm service add --help", err)
	}
	if err := cmp.Or(s.checkReferences(settings), s.checkUnique(&c.Spec), s.checkNodeConflicts(&c.Spec, nil)); err != nil {
		return api.Done{}, err
	}
	if err := s.inspect(ctx, &c, false); err != nil {
		return api.Done{}, err
	}
	return api.Done{APIVersion: api.Version, Message: "the checks of service " + name + " have passed"}, nil
}

// invalidService returns a usage error that names the service once.
func invalidService(name, help string, err error) error {
	prefix := "service " + name + ": "
	return api.Errorf(api.CodeUsage, help, "%s%s", prefix, strings.TrimPrefix(err.Error(), prefix))
}

func (s *services) edit(ctx context.Context, _ api.Principal, req api.Named[api.ServiceEdit]) (api.Service, error) {
	q := req.Body
	if err := checkRequestSize(q.RequestID, nil, &q); err != nil {
		return api.Service{}, err
	}
	s.defining.Lock()
	defer s.defining.Unlock()
	name := req.Name
	old := s.state().Services[name]
	if old == nil || q.RequestID != "" && old.Request == q.RequestID {
		return s.show(name)
	}
	var err error
	if old.Spec, err = s.Keys.OpenService(ctx, &old.Spec); err != nil {
		return api.Service{}, err
	}
	c := service.Define{Request: cmp.Or(q.RequestID, uuid.NewString()), Spec: old.Spec, Version: old.Version,
		Live: old.Owner != nil, Revertible: old.Owner != nil}
	return s.define(ctx, c, &q, old)
}

// define applies an edit to the command's configuration, validates the result and commits it. old
// is nil for a new service. Both configurations have their secrets open. The caller holds
// s.defining.
func (s *services) define(ctx context.Context, c service.Define, q *api.ServiceEdit,
	old *service.Service) (api.Service, error) {
	help := "clusteradm service add --help"
	var before *service.Spec
	if old != nil {
		help, before = "clusteradm service edit --help", &old.Spec
	}
	var err error
	if c.Spec, err = edited(c.Spec, q); err == nil {
		c.Spec, err = secret.Inherit(&c.Spec, before)
	}
	if err != nil {
		return api.Service{}, invalidService(c.Spec.Name, help, err)
	}
	if err := setDatabases(&c, q.Series); err != nil {
		return api.Service{}, err
	}
	if old != nil && reflect.DeepEqual(c.Spec, old.Spec) && len(c.Series) == 0 {
		return s.show(old.Name)
	}
	if err := s.checkReferences(q); err != nil {
		return api.Service{}, err
	}
	// An edit that leaves the resources alone must work on whatever an earlier release has stored.
	changed := old == nil
	if !changed {
		stop, start := resource.Changed(&old.Spec, &c.Spec)
		changed = len(stop.Resources)+len(start.Resources) > 0
	}
	if err = cmp.Or(c.ValidateOpen(), resource.CheckSecrets(&c.Spec)); err == nil && changed {
		err = resource.CheckNew(&c.Spec)
	}
	if err != nil {
		return api.Service{}, api.Errorf(api.CodeUsage, help, "%v", err)
	}
	if err := cmp.Or(s.checkClientGroups(&c.Spec), s.checkNodeConflicts(&c.Spec, before)); err != nil {
		return api.Service{}, err
	}
	if changed {
		if err := cmp.Or(s.checkVolumes(&c.Spec), s.checkUnique(&c.Spec), s.checkVolumesAreFree(&c.Spec, old)); err != nil {
			return api.Service{}, err
		}
	}
	if changed || !maps.Equal(old.Domain.Nodes, c.Spec.Domain.Nodes) || old.Domain.Restricted != c.Spec.Domain.Restricted {
		if err := s.inspect(ctx, &c, (changed || old.Owner != nil) && !c.Spec.NoProbe); err != nil {
			return api.Service{}, err
		}
	}
	if c.Spec, err = s.Keys.SealService(ctx, &c.Spec, before); err != nil {
		return api.Service{}, err
	}
	return s.commit(ctx, c)
}

func (s *services) commit(ctx context.Context, c service.Define) (api.Service, error) {
	res, err := s.Apply(ctx, c)
	if _, err := httpapi.Value[service.Service](res, err); err != nil {
		return api.Service{}, err
	}
	return s.show(c.Spec.Name)
}

// checkReferences returns an error if an edit names a node or a service that does not exist.
func (s *services) checkReferences(q *api.ServiceEdit) error {
	var nodes, apart []string
	set(&nodes, cmp.Or(q.Nodes, q.Policy.Prefer))
	for _, n := range nodes {
		if rec, known := s.Record(n); !known || !rec.Roles.Host {
			return api.Errorf(api.CodeNotFound, "clusteradm node list",
				"node %q not found, or it does not have the host role, which is required to run services", n)
		}
	}
	set(&apart, q.Policy.ApartFrom)
	all := s.state().Services
	if i := slices.IndexFunc(apart, func(name string) bool { return all[name] == nil }); i >= 0 {
		return api.Errorf(api.CodeNotFound, "clusteradm service list", "service %.80q not found", apart[i])
	}
	return nil
}

// checkClientGroups returns an error if the NFS clients of a service could choose groups that a share allows.
func (s *services) checkClientGroups(spec *service.Spec) error {
	if nas, _ := resource.NASOf(spec); !nas.ClientGroups {
		return nil
	}
	if err := s.state().Sharing.CheckClientGroups(spec.Name); err != nil {
		return api.Errorf(api.CodeRefused, "clusteradm share edit --help", "%v", err)
	}
	return nil
}
