package status

import (
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// Bytes formats a size in human-readable units.
func Bytes(n int64) string {
	units := []string{"bytes", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"}
	k, f := 0, float64(n)
	for ; f >= 1024 && k < len(units)-1; k++ {
		f /= 1024
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", f), ".0") + " " + units[k]
}

// fullDisk returns a message if the data directory has little more than the space reserved for the
// Raft log, and "" otherwise. The threshold has a margin, because backing stores stop shortly
// before the reserve, at the first write that does not fit.
func fullDisk(r lease.DiskSpace) string {
	d := r.Data
	if d.Size == 0 || d.Free >= file.Kept(d.Size)*5/4 {
		return ""
	}
	text := fmt.Sprintf("%s has %s free of %s; the remaining space is reserved for the Raft log", d.Path, Bytes(d.Free), Bytes(d.Size))
	if hasDataDisk(r) {
		return text
	}
	return text + ", so volumes on this filesystem cannot allocate new blocks"
}

// hasDataDisk reports whether the volumes are known to be on another filesystem than data_dir.
func hasDataDisk(r lease.DiskSpace) bool { return r.Volumes.Size > 0 && r.Volumes.Size != r.Data.Size }

// volumesLackSpace reports whether the filesystem that holds the replicas is full.
func volumesLackSpace(r lease.DiskSpace) bool {
	if hasDataDisk(r) {
		return r.Volumes.Free < file.Kept(r.Volumes.Size)/16
	}
	return fullDisk(r) != ""
}

// spaces returns a node's disk space as status shows it. An unknown value is nil.
func spaces(r lease.DiskSpace) (volumes, data *api.Space) {
	if r.Volumes.Size > 0 {
		v := r.Volumes
		volumes = &v
	}
	if r.Data.Size > 0 {
		d := r.Data
		data = &d
	}
	return volumes, data
}

// diskSpaceProblems reports a node whose disks are full.
func diskSpaceProblems(r lease.DiskSpace, node string) (out problems) {
	if why := fullDisk(r); why != "" {
		x := api.Problem{Severity: api.HealthDegraded, What: "data_dir on node " + node + " is full", Cause: why,
			Action:  "grow the filesystem, or free up space on " + node + " by deleting unused volumes or files",
			Command: "clusteradm volume list"}
		if hasDataDisk(r) {
			x.Action, x.Command = "grow that filesystem, or delete other files from it, such as logs", "clusteradm node capacity"
		}
		out.add(api.ProblemNodeDataDirFull, node, x)
	}
	if hasDataDisk(r) && volumesLackSpace(r) {
		v := r.Volumes
		out.add(api.ProblemNodeVolumeDiskFull, node, api.Problem{Severity: api.HealthDegraded,
			What:  "the filesystem for volumes on node " + node + " is full",
			Cause: fmt.Sprintf("%s has %s free of %s; writes that need more space fail", v.Path, Bytes(v.Free), Bytes(v.Size)),
			Action: "grow the filesystem, remove other files from it, or move a replica to another node with " +
				advice.Run("volume replica replace VOLUME %s", node),
			Command: "clusteradm volume list"})
	}
	return out
}

// FullDisk returns the code of the problem that status reports for a node's full disk, or "" if no
// disk is full.
func FullDisk(r lease.DiskSpace) api.ProblemCode {
	if list := diskSpaceProblems(r, ""); len(list) > 0 {
		return list[0].Code
	}
	return ""
}
