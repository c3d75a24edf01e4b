package capacity

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// OnSystemDisk reports whether dir shares its filesystem with the operating system.
func OnSystemDisk(dir string) bool {
	return slices.ContainsFunc([]string{"/", "/var"}, func(system string) bool { return sameFilesystem(dir, system) })
}

// in returns the part of the report that nodes may exchange in a cluster format.
func (r Report) in(format uint32) Report {
	r.SystemDisk = r.SystemDisk && format >= clusterformat.SystemDisk
	return r
}

// systemDiskAdvice names the nodes that keep their replicas with the operating system, which usually
// means that the data disk was never mounted. It does so before the first replica exists, because
// the remedy is simplest then.
func systemDiskAdvice(p status.View) []api.Problem {
	var names, paths []string
	for _, n := range nodes(p) {
		if r, _ := lease.FeatureReport[Report](p.Leases[n.Node], reportName); r.SystemDisk && n.Volumes != nil {
			names, paths = append(names, n.Node), append(paths, n.Volumes.Path)
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	slices.Sort(paths)
	return []api.Problem{{Severity: api.HealthOK, Code: api.ProblemClusterReplicasOnSystemDisk, Kind: "cluster",
		What:    "replicas go to the system disk of " + strings.Join(names, ", "),
		Cause:   "no data disk is mounted at " + strings.Join(slices.Compact(paths), " or "),
		Action:  `see "Add a data disk" in the manual's data-disks.md, or acknowledge this advice if you intend it`,
		Command: "clusteradm node capacity"}}
}
