package status

import (
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// OldWorkersFeature is the name under which nodes send an OldWorkersReport.
const OldWorkersFeature = "programs"

// OldWorkersReport is what a node reports while an upgrade has left workers of the old version running on
// it.
type OldWorkersReport struct {
	OldWorkers []string `json:"old_workers"`
	// StorageFormat is the highest cluster format that an old storage worker knows. Only release 0.4.0 sends
	// it, because later versions adopt no worker that is too old.
	StorageFormat uint32 `json:"storage_format,omitempty"`
}

func oldWorkersOf(l lease.Seen) OldWorkersReport {
	said, _ := lease.FeatureReport[OldWorkersReport](l, OldWorkersFeature)
	return said
}

// OldStorageWorkers returns the sorted names of the nodes whose storage worker last ran an earlier version.
func OldStorageWorkers(p *LeaseInput) (nodes []string) {
	for _, node := range slices.Sorted(maps.Keys(p.Leases)) {
		if slices.Contains(oldWorkersOf(p.Leases[node]).OldWorkers, string(ipc.Storage)) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// oldWorkerProblems reports a storage worker that is older than this leader supports. The package refuses to
// create that state, but cannot detect it on a stopped node or after a reinstallation.
func oldWorkerProblems(node string, l lease.Seen) (out problems) {
	if format := oldWorkersOf(l).StorageFormat; format != 0 && format < clusterformat.Oldest {
		out.add(api.ProblemNodeVersionTooOld, node, api.Problem{Severity: api.HealthDegraded,
			What:    "the storage worker on node " + node + " is older than release 0.4.0",
			Cause:   "the upgrade to 0.4.0 was not finished, and that worker may ignore newer settings of volumes and disks",
			Action:  "change no volume or disk until you have restarted the worker",
			Command: "clusteradm upgrade restart-workers"})
	}
	return out
}
