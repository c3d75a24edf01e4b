package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// zoneAdvice reports a zone whose loss would stop the nodes outside it, because it holds a majority of the
// votes. This is advice, because a cluster with two zones cannot avoid it.
func zoneAdvice(s *api.Status) (out problems) {
	q := s.Quorum
	if !q.Quorate || len(q.Voters) < 3 { // voteProblems covers fewer voters
		return nil
	}
	voters, nodes := map[string][]string{}, map[string]int{}
	for _, n := range s.Nodes {
		if zone := n.Labels[api.LabelZone]; zone != "" {
			nodes[zone]++
			if slices.Contains(q.Voters, n.Name) {
				voters[zone] = append(voters[zone], n.Name)
			}
		}
	}
	for _, zone := range slices.Sorted(maps.Keys(voters)) {
		if len(voters[zone]) < q.Needed || nodes[zone] == len(s.Nodes) {
			continue
		}
		out.add(api.ProblemClusterZoneHasMajority, wholeCluster, api.Problem{Severity: api.HealthOK,
			What:  "the loss of zone " + zone + " stops the cluster",
			Cause: fmt.Sprintf("it has %d of the %d voters: %s", len(voters[zone]), len(q.Voters), strings.Join(voters[zone], ", ")),
			Action: "join a node, which may be a witness, in another zone, so that there are at least three zones; " +
				"the votes then move automatically",
			Command: "clusteradm token create --roles witness"})
	}
	return out
}
