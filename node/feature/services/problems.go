package services

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

// problemsOf returns the service problems that status shows. These are services that should be
// running but are not, and locks and evacuations that an operator may have forgotten. The
// function is pure.
func problemsOf(c plan.Cluster, l api.ServiceLock) (out []api.Problem) {
	if len(c.Services.Services) == 0 {
		return nil
	}
	left := plan.Next(c)
	for _, n := range slices.Sorted(maps.Keys(c.Services.Services)) {
		x := c.Services.Services[n]
		w, waits := left.Waits[n]
		if o := x.Owner; o != nil && o.Phase == service.Failed && w.For == plan.ForNothing { // its stop may take minutes
			out = append(out, api.Problem{Severity: api.HealthFaulted,
				Code: api.ProblemServiceFailed, Kind: "service", Name: n,
				What: "service " + n + " has failed on " + o.Node, Cause: w.Why,
				Action: "wait until the cluster has recovered the service", Command: advice.Run("service show %s", n)})
		}
		if !waits || w.For == plan.ForNothing || w.For == plan.ForStart && !disabledByPolicy(x) {
			continue
		}
		p := api.Problem{Severity: api.HealthFaulted, Code: remedies[w.For].code, Kind: "service", Name: n,
			What: "service " + n + " is not running", Cause: w.Why, Action: remedies[w.For].action, Command: w.Next}
		if o := x.Owner; o != nil && (o.Phase == service.Started || o.Phase == service.Failed) &&
			w.For != plan.ForFence && w.For != plan.ForPerson {
			p.Severity, p.What = api.HealthDegraded, fmt.Sprintf("service %s remains on %s", n, o.Node)
		}
		if o := x.Owner; o != nil && o.Fenced && w.For == plan.ForFence {
			p.Action = "wait until the lease has expired, and the service then fails over automatically; to skip the wait, " +
				"make sure that " + o.Node + " is off and confirm that with " + advice.Run("fence_manual %s", o.Node)
		}
		out = append(out, p)
	}

	if l.Locked {
		cause := cmp.Or(l.By, "an operator") + " locked them on " + l.Since.Format("2006-01-02 15:04")
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemClusterServicesLocked, Kind: "cluster",
			What:  "services are locked, so no service will start or fail over",
			Cause: cause, Action: "unlock services when the maintenance is finished", Command: "clusteradm service unlock"})
	}
	for _, n := range c.Nodes {
		if n.Leaving && c.Site.Up[n.Name] {
			out = append(out, api.Problem{Severity: api.HealthDegraded,
				Code: api.ProblemNodeEvacuated, Kind: "node", Name: n.Name,
				What:    "node " + n.Name + " is evacuated and will not run services",
				Cause:   "the node is shutting down, or its unit clusterd-services.service was stopped",
				Action:  "if the node is meant to keep running, end the evacuation",
				Command: "clusteradm service evacuate --off, on " + n.Name})
		}
	}
	return out
}

// disabledByPolicy reports whether a service was disabled by its recovery policy and not by an
// operator.
func disabledByPolicy(x *service.Service) bool {
	n := len(x.Failures)
	return n > 0 && x.Failures[n-1].During == service.Started &&
		(x.Recovery == service.Disable || x.Recovery == service.RestartDisable)
}

// remedies maps each wait condition to the code of its problem and the advice for the operator.
var remedies = map[plan.For]struct {
	code   api.ProblemCode
	action string
}{
	plan.ForFence:  {api.ProblemServiceAwaitingFence, "wait until the node is fenced, or fence it yourself"},
	plan.ForPerson: {api.ProblemServiceAwaitingOperator, "make sure that the node is off, or reset it"},
	plan.ForStart:  {api.ProblemServiceDisabledByPolicy, "find out why the service failed, then start it again"},
	plan.ForThaw:   {api.ProblemServiceFrozen, "unfreeze the service when the maintenance is finished"},
	plan.ForUnlock: {api.ProblemServiceLocked, "unlock services when the maintenance is finished"},
	plan.ForOther:  {api.ProblemServiceAwaitingDependency, "start the service on which it depends"},
	plan.ForVolume: {api.ProblemServiceAwaitingVolume, "start the nodes that have the volume's replicas, or repair their disks"},
	plan.ForNode:   {api.ProblemServiceBlocked, "fix the error that prevents the nodes from running the service"},
}
