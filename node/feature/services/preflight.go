package services

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// The routes at which a node reports on a service that is being added or edited.
const (
	pathNeeds = "/v1/cluster/service-needs"
	pathProbe = "/v1/cluster/service-probe"
)

// preflightReport is what one node reports about a service. Only a probe fills in more than
// Packages and Family.
type preflightReport struct {
	// Packages are the missing packages, with the names that they have in Family.
	Packages []string `json:"packages"`
	// Family is the node's distribution.
	Family distro.Family `json:"family,omitempty"`
	// Invalid explains why a resource would not start on the node with its parameters.
	Invalid string `json:"invalid,omitempty"`
	// Running names the resources that already run on the node.
	Running []string `json:"running,omitempty"`
	// Disks has, by service, the disks of all services that may run on the node.
	Disks map[string][]resource.DiskUse `json:"disks,omitempty"`
	// Series has the installed release series of each database that the edit would restart on the node.
	Series map[string]string `json:"series,omitempty"`
}

var routeNeeds = httpapi.NodeRoute[service.Spec, preflightReport]("POST", pathNeeds, api.ForMembers)

// listNeeds lists the packages that a service needs and that are not installed on this node.
func (s *services) listNeeds(ctx context.Context, _ api.Principal, q service.Spec) (preflightReport, error) {
	return s.localPreflight(ctx, &q, false), nil
}

var routeProbe = httpapi.NodeRoute[service.Spec, preflightReport]("POST", pathProbe, api.ForMembers)

// probeHere lists the missing packages, and probes the agents and disks of a service on this node.
func (s *services) probeHere(ctx context.Context, _ api.Principal, q service.Spec) (preflightReport, error) {
	// A probe runs the programs that the request names. The leader could do that anyway, by
	// defining a service.
	leader, _ := s.Leader()
	if err := httpapi.AsItself(ctx, leader.Name); err != nil {
		return preflightReport{}, err
	}
	return s.localPreflight(ctx, &q, true), nil
}

func (s *services) localPreflight(ctx context.Context, spec *service.Spec, probe bool) (n preflightReport) {
	m, node := resource.Here(), s.Self().Node
	m.DiskLacks, m.DiskSetup = hostdisk.Lacks, hostdisk.CheckSetup
	eligible := spec.Domain.Allows(node)
	if eligible {
		n.Packages, n.Family = m.Lacks(spec), distro.Local()
	}
	if !probe {
		return n
	}
	st := s.state()
	n.Disks = map[string][]resource.DiskUse{}
	for name, x := range st.Services {
		if name != spec.Name && x.Domain.Allows(node) {
			n.Disks[name] = resource.DisksOf(ctx, x.InUse())
		}
	}
	if !eligible {
		return n
	}
	n.Disks[spec.Name] = slices.DeleteFunc(resource.DisksOf(ctx, spec), func(d resource.DiskUse) bool {
		return d.Shareable(ctx)
	})
	var err error
	old := st.Services[spec.Name]
	if old != nil { // without the key, the secrets count as changed and more is checked
		old.Spec, _ = s.Keys.OpenService(ctx, &old.Spec)
	}
	if old == nil || !service.SameResources(old.Resources, spec.Resources) {
		err = m.CheckAgents(ctx, spec)
	}
	if err == nil && len(n.Packages) == 0 {
		err = m.CheckDiskSetup(spec)
	}
	if err == nil && old != nil && old.Owner != nil { // a mistake would stop a running service
		_, part := resource.Changed(&old.Spec, spec)
		if !old.Domain.Allows(node) || !spec.Domain.Allows(old.Owner.Node) {
			part = spec
		}
		err = m.Startable(ctx, spec, part)
		if old.Owner.Node == node && old.Owner.Phase == service.Started {
			n.Series = m.InstalledSeries(ctx, part)
		}
	}
	if err != nil {
		n.Invalid = err.Error()
		return n
	}
	n.Running = m.Running(ctx, spec, ownedBy(st, node))
	return n
}

// ownedBy returns the configurations of the services that a node may be running.
func ownedBy(st *service.State, node string) (out []*service.Spec) {
	for _, x := range st.Services {
		if x.Owner != nil && x.Owner.Node == node {
			out = append(out, x.InUse())
		}
	}
	return out
}

// preflightTimeout is how long a node may take to report. A node that does not respond counts as
// ready, because the start of the service repeats every check that protects data.
const preflightTimeout = 20 * time.Second

// inspect queries the nodes about a service, and returns an error for a problem that would
// otherwise appear only in a failover. With probe, the nodes also run the service's agents.
func (s *services) inspect(ctx context.Context, c *service.Define, probe bool) error {
	spec := &c.Spec
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	route := routeNeeds
	if probe {
		route = routeProbe
	}
	self := s.Self().Node
	nodes := slices.DeleteFunc(append(s.Peers(), localnode.Peer{Name: self, API: s.Config.Listen.API}),
		func(p localnode.Peer) bool {
			rec, known := s.Record(p.Name)
			return !known || !rec.Active() || !rec.Roles.Host || !probe && !spec.Domain.Allows(p.Name)
		})
	reports := localnode.AskAll(nodes, func(p localnode.Peer) (preflightReport, error) {
		if p.Name == self {
			return s.localPreflight(ctx, spec, probe), nil
		}
		return api.Call(ctx, s.Client(p), route, *spec)
	})
	return cmp.Or(firstPreflightError(spec.Name, reports), s.checkRestartedServers(c, reports))
}

// firstPreflightError returns the first problem in the reports of the nodes, or nil.
func firstPreflightError(name string, reports map[string]preflightReport) error {
	missing, disks := map[string]distro.Missing{}, map[string][]resource.DiskUse{}
	var running []string
	for _, node := range slices.Sorted(maps.Keys(reports)) {
		n := reports[node]
		if n.Invalid != "" {
			return api.Errorf(api.CodeUsage, "correct the parameters, or skip this check with --no-probe",
				"service %s: on %s: %s", name, node, n.Invalid)
		}
		if len(n.Packages) > 0 {
			missing[node] = distro.Missing{Family: n.Family, Packages: n.Packages}
		}
		if len(n.Running) > 0 {
			running = append(running, strings.Join(n.Running, " and ")+" on "+node)
		}
		for other, uses := range n.Disks {
			disks[other] = append(disks[other], uses...)
		}
	}
	for _, other := range slices.Sorted(maps.Keys(disks)) {
		for _, own := range disks[name] {
			if other != name && slices.ContainsFunc(disks[other], own.Conflicts) {
				return api.Errorf(api.CodeRefused, advice.Run("service edit %s --help", other),
					"service %s: service %s already uses the disk %s, and a second mount would corrupt it", name, other,
					own.Device)
			}
		}
	}
	if len(running) > 0 {
		return api.Errorf(api.CodeRefused,
			"stop it on those nodes and disable its start at boot; if its status action gives a wrong result, add --no-probe",
			"service %s is already running outside the cluster's control: %s", name, strings.Join(running, ", "))
	}
	return missingPackagesError(name, missing)
}

// missingPackagesError returns an error that lists the missing packages of each node, or nil if
// none are missing.
func missingPackagesError(name string, missing map[string]distro.Missing) error {
	if len(missing) == 0 {
		return nil
	}
	var where []string
	for _, n := range slices.Sorted(maps.Keys(missing)) {
		where = append(where, fmt.Sprintf("%s is missing %s", n, strings.Join(missing[n].Packages, " and ")))
	}
	return api.Errorf(api.CodeRefused, distro.InstallOn(missing)+"; or restrict the service to other nodes with --nodes",
		"service %s: %s", name, strings.Join(where, ", "))
}
