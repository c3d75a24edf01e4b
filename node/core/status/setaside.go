package status

import (
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// AdoptSetAsideCommand returns the command that turns a set-aside replica of the named volume into a new volume.
func AdoptSetAsideCommand(id, volume string) string {
	return advice.Run("volume recover %s --from %s --as %.40s-%.8s", volume, id, volume, id)
}

// SetAsideReportOf returns what the node with the lease l reports about its volume directory.
func SetAsideReportOf(l lease.Seen) (r ipc.SetAsideReport) {
	if l.Renewal.Reports[ipc.SetAsideFeature] != nil { // most nodes send none, and planners ask often
		r, _ = lease.FeatureReport[ipc.SetAsideReport](l, ipc.SetAsideFeature)
	}
	return r
}

// StorageUnmounted reports whether the node with the lease l does not use its volume directory.
func StorageUnmounted(l lease.Seen) bool { return SetAsideReportOf(l).Unmounted != "" }

// DiskFailure returns why the last test write to the volume directory of the node with the lease l has failed, or "".
func DiskFailure(l lease.Seen) string {
	if l.Renewal.Reports[ipc.DiskTestFeature] == nil {
		return ""
	}
	r, _ := lease.FeatureReport[ipc.DiskTestReport](l, ipc.DiskTestFeature)
	return r.Failure
}

// NodeWithSetAside returns a member of v that reports a set-aside replica of v, or "".
func (p *View) NodeWithSetAside(v *storage.Volume) string {
	for _, node := range v.Config.Members() {
		r := SetAsideReportOf(p.Leases[node])
		if slices.ContainsFunc(r.Oldest, func(s ipc.SetAside) bool { return s.Volume == v.Config.UUID }) {
			return node
		}
	}
	return ""
}

// NodeWithUnlisted returns a node that reports a replica which the volume's record does not list, or "".
func (p *LeaseInput) NodeWithUnlisted(uuid string) string {
	for _, node := range slices.Sorted(maps.Keys(p.Leases)) {
		if slices.Contains(SetAsideReportOf(p.Leases[node]).Unlisted, uuid) {
			return node
		}
	}
	return ""
}

// unlistedReplicaNote returns an addition to the cause of a volume that is down, if a node reports a
// replica that the volume's record does not list.
func (p *View) unlistedReplicaNote(uuid string) string {
	node := p.NodeWithUnlisted(uuid)
	if node == "" {
		return ""
	}
	return "; " + node + " also has a replica, which the cluster state does not list and which may be the newest; " +
		"you can force-promote that replica, and it is set aside if you promote another one"
}

// SetAsideProblems returns the problems that the nodes report about their volume directories.
func SetAsideProblems(p View) (out []api.Problem) {
	for _, node := range slices.Sorted(maps.Keys(p.Leases)) {
		r := SetAsideReportOf(p.Leases[node])
		if p.Stale || p.Leases[node].Left <= 0 {
			continue
		}
		if r.Unmounted != "" {
			action := "mount the data disk on " + node + ", or correct storage.dir; the node then continues automatically"
			if r.Covered {
				action = uncoverAdvice(node)
			}
			out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemNodeStorageUnmounted, Kind: "node",
				Name: node, What: "node " + node + " does not use its volume directory", Cause: r.Unmounted,
				Action: action, Command: advice.Run("node show %s", node)})
		}
		if why := DiskFailure(p.Leases[node]); why != "" {
			out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemNodeVolumeDiskFailing, Kind: "node",
				Name: node, What: "the data disk of node " + node + " is failing", Cause: "a test write has failed: " + why,
				Action:  "check the kernel log of " + node + ", and repair or replace the disk; its replicas may be unusable",
				Command: "clusteradm volume list"})
		}
		for _, s := range r.Oldest {
			if p.Storage.Volumes[s.ID] == nil {
				out = append(out, setAsideProblem(node, &s))
			}
		}
		if more := r.Count - len(r.Oldest); more > 0 {
			out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemReplicaSetAside, Kind: "node", Name: node,
				What:   fmt.Sprintf("node %s has set aside further replicas (%d)", node, more),
				Cause:  "they may have writes or snapshots that their volumes do not have",
				Action: "list them, and then recover or discard each one", Command: "clusteradm volume recover"})
		}
	}
	return out
}

// uncoverAdvice returns the remedy for a filesystem that hides the replicas of a node.
func uncoverAdvice(node string) string {
	return "drain " + node + ", stop its clusterd, and unmount the filesystem that hides its replicas before you start it again; " +
		`then follow "Add a data disk" in the manual's data-disks.md`
}

func setAsideProblem(node string, s *ipc.SetAside) api.Problem {
	cause := "the volume continued with another replica after " + s.Reason + ", and this one may have writes or snapshots that the volume does not have"
	if s.Partial {
		cause += "; a resync was running, so some of its blocks are newer than others"
	}
	return api.Problem{Severity: api.HealthDegraded, Code: api.ProblemReplicaSetAside, Kind: "replica", Name: s.ID,
		What: fmt.Sprintf("the replica of volume %s on %s was set aside", s.Name, node), Cause: cause,
		Action:  "recover it as a new volume to read its data, or erase it with " + advice.Run("volume discard %s", s.ID),
		Command: AdoptSetAsideCommand(s.ID, s.Name)}
}
