package relocation

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func (r *relocator) problems(p status.View) []api.Problem {
	s, err := r.settings()
	if err != nil || p.Stale {
		return nil // the leader task logs the error
	}
	out := adviceOf(&p, s)
	if s.rebuilds() && slices.ContainsFunc(slices.Collect(maps.Values(p.Storage.Volumes)), missesReplica) {
		out = append(out, r.blockedRebuilds(placement.NewCluster(&p.RelocationInput), s.healing)...)
	}
	return out
}

// adviceOf returns the advice about placement. None of it affects the health of the cluster.
func adviceOf(p *status.View, s settings) (out []api.Problem) {
	add := func(code api.ProblemCode, name string, x api.Problem) {
		x.Severity, x.Code, x.Name = api.HealthOK, code, name
		x.Kind, _, _ = strings.Cut(string(code), ".")
		out = append(out, x)
	}
	volumes := slices.Collect(maps.Values(p.Storage.Volumes))
	if s.healing.Enabled == nil &&
		slices.ContainsFunc(volumes, func(v *storage.Volume) bool { return len(v.Config.Members()) > 1 }) {
		add(api.ProblemClusterSelfHealingOff, "", api.Problem{
			What:    "self-healing is off, so lost replicas are not rebuilt automatically",
			Cause:   "the cluster was created by a release without self-healing",
			Action:  "turn self-healing on, or turn it off explicitly to dismiss this advice",
			Command: "clusteradm cluster self-heal on"})
	}
	degraded := slices.ContainsFunc(volumes, func(v *storage.Volume) bool { return len(v.Config.Others) > 0 })
	rebalancing := s.rebalance.State == api.RelocationRunning
	if !degraded && !rebalancing && len(s.evacuations)+len(p.NodeLabels) == 0 {
		return out
	}

	c := placement.NewCluster(&p.RelocationInput)
	if s.healing.On() && degraded && c.MostlyDown() {
		add(api.ProblemClusterSelfHealingPaused, "", api.Problem{
			What:   "self-healing is paused, because more than half of the storage nodes are down",
			Cause:  "rebuilding that many replicas would overload the remaining nodes",
			Action: "bring the nodes back online, or remove the nodes that are permanently lost"})
	}
	if names := c.SharingDomains(); len(names) > 0 && !rebalancing {
		what := "replicas of volume " + names[0]
		if len(names) > 1 {
			what += fmt.Sprintf(" and of %d more", len(names)-1)
		}
		add(api.ProblemClusterSharedFailureDomain, "", api.Problem{
			What:    what + " share a zone or rack, although other nodes could hold them",
			Cause:   "the replicas were placed before the nodes were labeled, on request, or while nodes were down",
			Action:  "move the replicas to separate failure domains",
			Command: "clusteradm cluster rebalance"})
	}
	for _, node := range slices.Sorted(maps.Keys(s.evacuations)) {
		if moves := c.Evacuate(node); len(moves) > 0 {
			add(api.ProblemNodeEvacuating, node, api.Problem{
				What:    fmt.Sprintf("node %s is being evacuated; replicas left: %d", node, len(moves)),
				Cause:   "an operator has evacuated the node",
				Action:  nextStep(moves),
				Command: advice.Run("node evacuate %s --dry-run", node)})
		}
	}
	if rebalancing {
		moves := c.Progress(s.rebalance.Moves)
		add(api.ProblemClusterRebalancing, "", api.Problem{
			What:    fmt.Sprintf("a rebalance is running; moves left: %d of %d", unfinished(moves), len(moves)),
			Cause:   "an operator has started the rebalance",
			Action:  nextStep(moves),
			Command: "clusteradm cluster rebalance --status"})
	}
	return out
}

// nextStep returns what the operator must do for the moves to finish.
func nextStep(moves []api.Move) string {
	if i := slices.IndexFunc(moves, func(m api.Move) bool { return m.State == api.MoveBlocked }); i >= 0 {
		return "resolve what blocks the move of volume " + moves[i].Volume + ": " + moves[i].Reason
	}
	return "wait for the moves to finish"
}
