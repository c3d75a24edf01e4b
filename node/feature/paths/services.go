package paths

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

// The node of a service sees only the carrier of its link. A switch port can keep the carrier and forward nothing,
// so the other nodes probe the addresses of services.

// serviceInterval is the time between two probes. With silentAfter, it exceeds the time that a service waits for a carrier.
const serviceInterval = 6 * time.Second

// serviceAddresses returns the service of each address.
func serviceAddresses(v machines.View) map[string]*service.Service {
	out := map[string]*service.Service{}
	for _, s := range v.Services.State().Services {
		for _, c := range s.Claims() {
			if c.Kind == "address" {
				out[c.Name] = s
			}
		}
	}
	return out
}

// shouldAnswer reports whether the addresses of a service are meant to be up.
func shouldAnswer(s *service.Service) bool {
	o := s.Owner
	return o != nil && o.Phase == service.Started && o.Stop == "" && o.Previous == nil && !o.Fenced && !s.Frozen
}

// probeServices probes the network for the addresses of the services that other nodes run.
func (w *linkWatcher) probeServices(ctx context.Context) {
	missed, runs := missedProbes{}, map[string]uint64{} // runs has the ownership of the last probe
	for w.Clock.Sleep(ctx, serviceInterval) == nil {
		if w.Format() < clusterformat.ServiceProbes {
			continue
		}
		var services map[string]*service.Service
		w.Cluster().Read(func(v machines.View) { services = serviceAddresses(v) })
		maps.DeleteFunc(runs, func(ip string, _ uint64) bool { return services[ip] == nil })
		results := missed.update(slices.Collect(maps.Keys(services)), func(ip string) (answered, probed bool) {
			s := services[ip]
			if !shouldAnswer(s) {
				return false, false
			}
			if runs[ip] != s.Owner.Seq && missed[ip] > 0 { // those probes missed an earlier owner
				missed[ip] = 0
			}
			runs[ip] = s.Owner.Seq
			return probe(ctx, ip)
		})
		report := map[string]placement.ServiceProbe{}
		for ip, answered := range results {
			report[ip] = placement.ServiceProbe{Seq: runs[ip], Answered: answered}
		}
		w.services.Store(report)
	}
}

// unreachableServices reports each running service with an address that answers none of the nodes that probe it.
func unreachableServices(services map[string]*service.Service, leases map[string]lease.Seen, isHost func(node string) bool) (out []api.Problem) {
	results := map[string]map[string]placement.ServiceProbe{} // by running node and address
	for node, l := range leases {
		if l.Left > 0 {
			r, _ := lease.FeatureReport[placement.LinkReport](l, placement.LinksFeature)
			results[node] = r.Services
		}
	}
	nodes, reported := slices.Sorted(maps.Keys(results)), map[string]bool{}
	for _, ip := range slices.Sorted(maps.Keys(services)) {
		s := services[ip]
		if !shouldAnswer(s) || leases[s.Owner.Node].Left <= 0 || leases[s.Owner.Node].Suspect || reported[s.Name] {
			continue
		}
		var probers []string
		reached := false
		for _, node := range nodes {
			if result, probed := results[node][ip]; probed && result.Seq == s.Owner.Seq {
				reached, probers = reached || result.Answered, append(probers, node)
			}
		}
		if reached || len(probers) == 0 {
			continue
		}
		reported[s.Name] = true
		out = append(out, unreachableProblem(s, ip, probers, isHost))
	}
	return out
}

// unreachableProblem describes an address of a service that answers none of the probers.
func unreachableProblem(s *service.Service, ip string, probers []string, isHost func(node string) bool) api.Problem {
	owner := s.Owner.Node
	p := api.Problem{Code: api.ProblemServiceUnreachable, Severity: api.HealthFaulted, Kind: "service", Name: s.Name,
		What: "the address " + ip + " of service " + s.Name + " does not answer",
		Cause: "the probes of " + strings.Join(probers, ", ") + " no longer reach it on " + owner +
			", so a cable, a port or a switch forwards nothing",
		Action: "check the network; if only the link of " + owner + " has failed, move the service"}
	if len(probers) == 1 {
		p.Severity = api.HealthDegraded
		p.Action = "find out from a client whether the link of " + owner + " or that of " + probers[0] + " has failed; " +
			"move the service only in the first case"
	} else if i := slices.IndexFunc(probers, func(n string) bool { return isHost(n) && s.Domain.Allows(n) }); i >= 0 {
		p.Command = advice.Run("service move %s %s", s.Name, probers[i])
	}
	return p
}
