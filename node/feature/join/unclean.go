package join

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// unclean is the latest refusal sent to a running node whose kernel still holds cluster resources.
type unclean struct {
	why *api.Error
	at  env.Boot
}

// refuseUnclean refuses a kernel that was evicted and has not been proven clean since. It records
// the refusal for status, which would otherwise advise starting a node that is already running.
func (jo *Joins) refuseUnclean(q *admission) error {
	found := slices.DeleteFunc(append(slices.Clone(q.Proof.Found), q.ProofError), func(s string) bool { return s == "" })
	why := api.Errorf(api.CodeRefused, "release these resources on "+q.Node+", or run systemctl reboot there",
		"%s was evicted and cannot rejoin while its kernel still holds: %s",
		q.Node, cmp.Or(strings.Join(found, "; "), "unknown resources"))
	jo.adm.mu.Lock()
	defer jo.adm.mu.Unlock()
	if jo.adm.unclean == nil {
		jo.adm.unclean = map[string]unclean{}
	}
	jo.adm.unclean[q.Node] = unclean{why, jo.Clock.Now()}
	return why
}

// problem returns the status entry for the refusal.
func (u unclean) problem(node string) api.Problem {
	return api.Problem{Severity: api.HealthDegraded, Code: api.ProblemNodeHoldsResources, Kind: "node", Name: node,
		What: "node " + node + " is running, but is not allowed to rejoin", Cause: u.why.Message,
		Action: u.why.Next}
}
