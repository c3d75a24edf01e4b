package services

import (
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

// problemsOf returns the service problems that status shows. These are services that should be
// running but are not, and locks, standbys and evacuations that an operator may have forgotten. The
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
			out = append(out, api.Problem{Severity: api.HealthFaulted, What: "service " + n + " has failed on " + o.Node, Cause: w.Why,
				Action: "wait until the cluster has recovered it", Command: "clusteradm service show " + n})
		}
		if !waits || w.For == plan.ForNothing || w.For == plan.ForStart && !disabledByPolicy(x) {
			continue
		}
		p := api.Problem{Severity: api.HealthFaulted, What: "service " + n + " does not run", Cause: w.Why, Command: w.Next}
		if o := x.Owner; o != nil && (o.Phase == service.Started || o.Phase == service.Failed) && w.For != plan.ForFence && w.For != plan.ForPerson {
			p.Severity, p.What = api.HealthDegraded, fmt.Sprintf("service %s stays on %s", n, o.Node)
		}
		p.Action = actions[w.For]
		out = append(out, p)
	}

	if l.Locked {
		cause := "since " + l.Since.Format("2006-01-02 15:04")
		if l.By != "" {
			cause = "by " + l.By + " " + cause
		}
		out = append(out, api.Problem{Severity: api.HealthDegraded, What: "services are locked: none starts, nor moves when its node is lost",
			Cause: cause, Action: "unlock them when the work is done", Command: "clusteradm service unlock"})
	}
	for _, n := range slices.Sorted(maps.Keys(c.Services.Standby)) {
		out = append(out, api.Problem{Severity: api.HealthDegraded, What: "node " + n + " is in standby: it takes no services",
			Cause: "an operator said so", Action: "end it when the work is done", Command: "clusteradm node standby --off " + n})
	}
	for _, n := range c.Nodes {
		if n.Leaving && c.Site.Up[n.Name] {
			out = append(out, api.Problem{Severity: api.HealthDegraded, What: "node " + n.Name + " is evacuated: it takes no services",
				Cause:  "it is shutting down, or clusterd-services.service was stopped there",
				Action: "if the node is meant to keep running, end the evacuation", Command: "clusteradm service evacuate --off, on " + n.Name})
		}
	}
	return out
}

// disabledByPolicy reports whether a service was disabled by its recovery policy and not by an operator.
func disabledByPolicy(x *service.Service) bool {
	n := len(x.Failures)
	return n > 0 && x.Failures[n-1].During == service.Started &&
		(x.Recovery == service.Disable || x.Recovery == service.RestartDisable)
}

// actions maps each wait condition to the advice for the operator.
var actions = map[plan.For]string{
	plan.ForFence:  "wait until the node is fenced, or fence it",
	plan.ForPerson: "make sure that the machine is off, or reset it",
	plan.ForStart:  "find out why it failed, then start it again",
	plan.ForThaw:   "unfreeze it when the work is done",
	plan.ForUnlock: "unlock services when the work is done",
	plan.ForOther:  "start the service on which it depends",
	plan.ForVolume: "start a node that has an in-sync replica",
	plan.ForNode:   "mend what keeps the nodes from it",
}
