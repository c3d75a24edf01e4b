package targets

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// maxDuplicateNames limits the initiator names that one problem lists.
const maxDuplicateNames = 5

// duplicateInitiatorAdvice reports the targets at which several hosts use one initiator name. It also
// applies to shared LUNs, because each login aborts the commands of the other host.
func duplicateInitiatorAdvice(p status.View) (out []api.Problem) {
	rivals := map[string]map[string][]string{} // addresses by target and initiator
	for _, s := range p.LiveSessions() {
		if len(s.Rivals) == 0 {
			continue
		}
		if rivals[s.Target] == nil {
			rivals[s.Target] = map[string][]string{}
		}
		rivals[s.Target][s.Initiator] = append(rivals[s.Target][s.Initiator], s.Rivals...)
	}
	for _, target := range slices.Sorted(maps.Keys(rivals)) {
		var causes []string
		names := slices.Sorted(maps.Keys(rivals[target]))
		for _, name := range names[:min(len(names), maxDuplicateNames)] {
			addresses := slices.Compact(slices.Sorted(slices.Values(rivals[target][name])))
			causes = append(causes, fmt.Sprintf("%s from %s", name, strings.Join(addresses, " and ")))
		}
		if more := len(names) - len(causes); more > 0 {
			causes = append(causes, fmt.Sprintf("and %d more", more))
		}
		out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemTargetDuplicateInitiator, Kind: "target", Name: target,
			// The summary of status omits the cause of advice, so What names the hosts.
			What: "several hosts use one initiator name at target " + target + ", which can corrupt data: " +
				strings.Join(causes, "; "),
			Cause: "the hosts have repeatedly replaced each other's session, most recently within five minutes",
			Action: "log out all of these hosts but one, and give each its own name; on Linux, the name is in " +
				"/etc/iscsi/initiatorname.iscsi",
			Command: "clusteradm session list"})
	}
	return out
}
