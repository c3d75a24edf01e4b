package services

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/plan"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// warning is a condition of a service that needs attention although the service may run.
type warning struct {
	code                  api.ProblemCode
	text, action, command string
}

// warningsOf returns the warnings that follow from the cluster state, by service.
func warningsOf(c plan.Cluster) map[string][]warning {
	out, lostStandby := map[string][]warning{}, plan.LostStandby(c)
	var owners resource.Owners
	for _, x := range c.Services.List() {
		add := func(code api.ProblemCode, text, action, command string) {
			out[x.Name] = append(out[x.Name], warning{code, text, action, command})
		}
		if x.Disabled {
			continue
		}
		forget, edit := advice.Run("service start %s", x.Name), advice.Run("service edit %s --help", x.Name)
		if recent := plan.RecentFailures(x, c.Now); len(recent) > 1 {
			add(api.ProblemServiceFlapping,
				fmt.Sprintf("the service has failed %d times in the last %.0f minutes, most recently on %s",
					len(recent), plan.Retry.Minutes(), recent[len(recent)-1].Text()),
				"find the cause, then clear the failures", forget)
		}
		if f := x.Reverted; f != nil && c.Now.Sub(f.At).Abs() < plan.Retry {
			add(api.ProblemServiceEditReverted, revertedText(x), "correct the edit and repeat it, or clear this report", forget)
		}
		const noFailover = "the service cannot fail over to any other node: "
		switch why, unready := lostStandby[x.Name], c.Unready[x.Name]; {
		case standbysWereRemoved(c, x):
			add(api.ProblemServiceNoFailover, noFailover+"its other allowed nodes are not hosts of this cluster",
				"name the nodes that may run the service with --nodes", edit)
		case why != "" && len(unready) > 0 && len(x.Failures) == 0:
			add(api.ProblemServiceNoFailover, noFailover+why, "fix the other nodes, which repeat their check automatically",
				advice.Run("service show %s", x.Name))
		case why != "":
			add(api.ProblemServiceNoFailover, noFailover+why, "fix the other nodes, then clear the failures", forget)
		default:
			for _, node := range slices.Sorted(maps.Keys(unready)) {
				add(api.ProblemServiceStandbyNotReady, node+" could not start the service: "+unready[node],
					"fix "+node+", or restrict the service to other nodes with --nodes", edit)
			}
		}
		for _, text := range resource.Warnings(&x.Spec) {
			add(api.ProblemServiceUnsafeOption, text, "change the option, unless you accept the risk", edit)
		}
		if err := owners.Add(&x.Spec); err != nil {
			add(api.ProblemServiceResourceConflict, err.Error()+", so only one of the two services can run",
				"give each service its own address and volume", edit)
		}
	}
	return out
}

// standbysWereRemoved reports whether a running service is restricted to several nodes, of which only its
// owner is still in the cluster.
func standbysWereRemoved(c plan.Cluster, x *service.Service) bool {
	return x.Owner != nil && x.Domain.Restricted && len(x.Domain.Nodes) > 1 &&
		!slices.ContainsFunc(c.Nodes, func(n plan.Node) bool { return n.Name != x.Owner.Node && x.Domain.Allows(n.Name) })
}

// revertedText explains why the last edit of a service was undone, or returns "".
func revertedText(x *service.Service) string {
	if x.Reverted == nil {
		return ""
	}
	return "the last edit was undone, because the service did not start with it: " + x.Reverted.Text()
}

// warnings returns the result of warningsOf plus the warnings that the nodes have reported to the
// leader.
func (s *services) warnings(c plan.Cluster) map[string][]warning {
	out, leases := warningsOf(c), s.Table.Leases()
	for _, n := range c.Nodes {
		w, _ := lease.FeatureReport[nodeReport](leases[n.Name], reportKey)
		if !c.Site.Up[n.Name] {
			continue
		}
		for name, text := range w.Warnings {
			out[name] = append(out[name], warning{api.ProblemServiceDegraded, "on " + n.Name + ", " + text,
				"check the log of that node", "journalctl -u clusterd, on " + n.Name})
		}
		for name, result := range w.Different {
			if x := c.Services.Services[name]; x != nil && x.Version == result.Version && isStandby(x, n.Name) {
				out[name] = append(out[name], warning{api.ProblemServiceStandbyDiffers, "on the standby " + n.Name + ", " + result.Why,
					"make the nodes equal, or give the setting to the service", advice.Run("service edit %s --help", name)})
			}
		}
		for name, resources := range w.Strays {
			out[name] = append(out[name], warning{api.ProblemServiceUnmanaged,
				resources + " is running on " + n.Name + " outside the cluster's control",
				"stop it on " + n.Name +
					" and disable its start at boot; if its status action gives a wrong result, turn off the probes",
				advice.Run("service edit %s --no-probe", name)})
		}
	}
	return out
}

// warningProblems returns the warnings as problems of status.
func warningProblems(st *service.State, warnings map[string][]warning) (out []api.Problem) {
	for _, name := range slices.Sorted(maps.Keys(st.Services)) {
		for _, w := range warnings[name] {
			severity := api.HealthDegraded
			if w.code == api.ProblemServiceStandbyDiffers || w.code == api.ProblemServiceStandbyNotReady && st.Services[name].With == "" {
				severity = api.HealthOK // a failover still works
			}
			out = append(out, api.Problem{Severity: severity, Code: w.code, Kind: "service", Name: name,
				What:  "service " + name + " needs attention",
				Cause: w.text, Action: w.action, Command: w.command})
		}
	}
	return out
}

// report returns what this node reports with each renewal of its lease, or nil.
func (s *services) report() any {
	w := nodeReport{Leaves: s.Workers.Leaving() || s.evacuating.Load()}
	if r, _ := s.Workers.Report(ipc.Services); r.Connected {
		// A worker that has reported nothing has no warnings and no attempts.
		_ = json.Unmarshal(r.Detail, &w.ServiceWarnings)
		_ = json.Unmarshal(r.Detail, &w.ServiceAttempts)
	}
	if strays := s.strays.Load(); strays != nil {
		w.Strays = *strays
	}
	w.Pausable = s.Config.Roles.Host && !s.Config.Fence.AssumeNoPause && isVirtual()
	w.Unready, w.Different = s.readiness.report(s.Clock.Now()), s.readiness.differences(s.Clock.Now())
	if volumes := s.volumesBelow.Load(); volumes != nil {
		w.Volumes = *volumes
	}
	entries := len(w.Warnings) + len(w.Strays) + len(w.Unready) + len(w.Different) + len(w.Volumes) + len(w.FailedAttempts)
	if w.Leaves || w.Pausable || entries > 0 {
		return w
	}
	return nil
}

// findStrays looks for services that run on this node outside the cluster, for example because
// they start at boot. It probes the services that exist when the node has caught up, and later
// those that are added without a start, such as imported ones. It repeats a probe that finds
// something.
func (s *services) findStrays(ctx context.Context) {
	if !s.Config.Roles.Host {
		return
	}
	var settled map[string]uint64 // the last seen version of each service, or 0 to probe it again
	m := resource.Here()
	for pause := planInterval; s.Clock.Sleep(ctx, pause) == nil; {
		if !s.CaughtUp() {
			continue
		}
		st, node := s.state(), s.Self().Node
		next, strays, here := map[string]uint64{}, map[string]string{}, ownedBy(st, node)
		for name, x := range st.Services {
			next[name] = x.Version
			version, known := settled[name]
			due := settled == nil || known && version == 0 || version != x.Version && x.Disabled
			if !due || x.NoProbe || !x.Domain.Allows(node) {
				continue
			}
			spec, err := s.Keys.OpenService(ctx, &x.Spec)
			if err != nil { // the keyring logs that the key is missing
				next[name] = 0
				continue
			}
			if running := m.Running(ctx, &spec, here); len(running) > 0 {
				next[name] = 0
				if s.state().Last == st.Last { // otherwise the service may have been placed here meanwhile
					strays[name] = service.Short(strings.Join(running, " and "))
				}
			}
		}
		settled, pause = next, resource.Interval
		s.strays.Store(&strays)
	}
}
