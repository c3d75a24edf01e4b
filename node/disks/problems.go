package disks

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/placement"
	"github.com/blockhouse-san/blockhouse/node/status"
)

// blockedReplacements reports the replica replacements that wait for an attached host to log in at the new node.
func blockedReplacements(p status.Picture) (out []api.Problem) {
	var spots []placement.Spot
	for node, l := range p.Leases {
		if l.Left > 0 {
			spots = append(spots, placement.Spot{Node: node, Online: true, Sessions: l.Sessions})
		}
	}
	for _, v := range p.Storage.Volumes {
		for _, old := range slices.Sorted(maps.Keys(v.Replacing)) {
			for _, host := range placement.BlockingHosts(v, spots, old) {
				out = append(out, api.Problem{Severity: api.HealthDegraded,
					What:    fmt.Sprintf("the replacement of the replica of volume %s on %s is waiting for host %s", v.Name, old, host),
					Cause:   fmt.Sprintf("%s is not logged in at %s, so its I/O would hang", host, v.Replacing[old]),
					Action:  "if this lasts, attach the disk again on " + host + ", or run a new script from disk attach --print there",
					Command: "clusteradm disk attach " + v.Name})
			}
		}
	}
	slices.SortFunc(out, func(a, b api.Problem) int { return cmp.Compare(a.What, b.What) })
	return out
}
