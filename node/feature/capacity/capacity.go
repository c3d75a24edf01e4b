// Package capacity shows the used, provisioned and free space of each node, and warns before a disk
// is full. Each node decides itself whether its disks are filling (see Meter) and reports that with
// its lease renewals, so a change of leader neither raises nor clears a warning.
package capacity

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// reportName is the key of a Report in a lease renewal.
const reportName = "capacity"

// New returns the feature. The control process keeps meter up to date.
func New(deps feature.Deps, meter *Meter) feature.Feature {
	return feature.Feature{
		Name:       reportName,
		NodeReport: func() any { return meter.Report().in(deps.Format()) },
		Routes: func(mux *httpapi.Router) {
			feature.ReadList(deps.View, mux, api.RouteListNodeCapacity, "NodeCapacityList", nodes)
		},
		Problems:  problems,
		Summarize: summarize,
	}
}

// Load is what the cluster has placed in the volume directory of one node.
type Load struct {
	Replicas int
	Bytes    int64 // sum of the sizes of the replicas
}

// Provisioned returns the load of each node that has a replica, by node name.
func Provisioned(s *storage.State) map[string]Load {
	loads := map[string]Load{}
	for _, v := range s.Volumes {
		if v.Store != "" || v.Reaches() {
			continue
		}
		for _, node := range v.Config.Members() {
			l := loads[node]
			loads[node] = Load{Replicas: l.Replicas + 1, Bytes: l.Bytes + v.Provisioned()}
		}
	}
	return loads
}

// nodes returns the capacity of every member, sorted by name.
func nodes(p status.View) (out []api.NodeCapacity) {
	loads := Provisioned(p.Storage)
	for _, n := range status.Nodes(p) {
		c := api.NodeCapacity{Node: n.Name, State: n.State, Replicas: loads[n.Name].Replicas, Provisioned: loads[n.Name].Bytes}
		if r, ok := lease.FeatureReport[Report](p.Leases[n.Name], reportName); ok && n.State == api.NodeOnline {
			c.Volumes, c.Data = r.Volumes, r.Data
		}
		out = append(out, c)
	}
	return out
}

// summarize adds up the filesystems for volumes that the nodes have reported.
func summarize(p status.View, s *api.Summary) {
	var total api.TotalSpace
	for _, n := range nodes(p) {
		if u := n.Volumes; u != nil {
			total = api.TotalSpace{Nodes: total.Nodes + 1, Size: total.Size + u.Size, Free: total.Free + u.Free}
		}
	}
	if total.Nodes > 0 {
		s.Space = &total
	}
}

// trimAdvice names the volumes whose trim cannot evict a snapshot (SAFETY §9.28). A trim copies the
// discarded blocks into the volume's snapshots, so it would fill the disk further.
const trimAdvice = "run fstrim only on volumes that have no snapshots and no snapshot quota, because a trim can evict snapshots"

// problems reports the disks that are filling, and gives advice about overprovisioned nodes and
// missing data disks. A disk that is already full has a problem of its own in package status.
func problems(p status.View) (out []api.Problem) {
	for _, n := range nodes(p) {
		add := func(severity api.Health, code api.ProblemCode, what, cause, action string) {
			out = append(out, api.Problem{Severity: severity, Code: code, Kind: "node", Name: n.Node,
				What: what, Cause: cause, Action: action, Command: "clusteradm node capacity"})
		}
		full := status.FullDisk(p.Leases[n.Node].Room)
		if u := n.Data; u != nil && u.Filling && full != api.ProblemNodeDataDirFull {
			add(api.HealthDegraded, api.ProblemNodeDataDirFilling, "data_dir on node "+n.Node+" is filling up", fillLevel(u),
				"delete files on "+n.Node+" or grow the filesystem, "+untilClear(u))
		}
		u := n.Volumes
		if u == nil {
			continue
		}
		isFull := full == api.ProblemNodeVolumeDiskFull || full == api.ProblemNodeDataDirFull && n.Data == nil
		if u.Filling && !isFull {
			add(api.HealthDegraded, api.ProblemNodeVolumeDiskFilling,
				"the filesystem for volumes on node "+n.Node+" is filling up",
				fillLevel(u)+"; "+status.Bytes(n.Provisioned)+" are provisioned",
				"grow the filesystem, or move or delete volumes, "+untilClear(u)+"; "+trimAdvice)
		}
		if n.Provisioned > u.Size {
			add(api.HealthOK, api.ProblemNodeOverprovisioned,
				fmt.Sprintf("node %s is overprovisioned: it has %s of replicas on a filesystem of %s",
					n.Node, status.Bytes(n.Provisioned), status.Bytes(u.Size)),
				"volumes are thin-provisioned, and writes fail when the filesystem is full",
				"watch the free space, and grow the filesystem before the hosts fill it")
		}
	}
	return append(out, systemDiskAdvice(p)...)
}

func fillLevel(u *api.DiskUsage) string {
	return fmt.Sprintf("%s is %d%% full and has %s free of %s; the warning level (storage.warn_percent) is %d%%",
		u.Path, u.Percent(), status.Bytes(u.Free), status.Bytes(u.Size), u.WarnPercent)
}

func untilClear(u *api.DiskUsage) string {
	return fmt.Sprintf("until less than %d%% is used", clearPercent(u.WarnPercent))
}
