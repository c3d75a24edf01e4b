package services

import (
	"slices"
	"strings"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

// isVirtual caches env.Virtual, because every lease renewal reports the result.
var isVirtual = sync.OnceValue(env.Virtual)

// powerFenceAdvice returns advice for each node that runs a service, can be paused, and has no
// power fence. If such a node resumes after its services have moved, they briefly run twice.
func powerFenceAdvice(c plan.Cluster, leases map[string]lease.Seen) (out []api.Problem) {
	for _, n := range c.Nodes {
		if w, _ := lease.FeatureReport[nodeReport](leases[n.Name], reportKey); !w.Pausable || n.Power || !n.Up {
			continue
		}
		var names []string
		for _, x := range c.Services.List() {
			canMove := slices.ContainsFunc(c.Nodes, func(o plan.Node) bool { return o.Name != n.Name && x.Domain.Allows(o.Name) })
			if canMove && x.Owner != nil && x.Owner.Node == n.Name {
				names = append(names, x.Name)
			}
		}
		if len(names) > 0 {
			out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemNodeNoPowerFence, Kind: "node", Name: n.Name,
				What: "node " + n.Name + " runs services without a power fence: " + strings.Join(names, ", "),
				Cause: n.Name + " may be a virtual machine; if it is paused and resumes after a failover, " +
					"its services briefly run on two nodes",
				Action:  "add a fence device that powers " + n.Name + " off, or set fence.assume_no_pause if it is never paused",
				Command: "clusteradm fence device add --help"})
		}
	}
	return out
}
