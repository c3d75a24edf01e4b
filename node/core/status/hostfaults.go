package status

import (
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// A volume can be served, and still be of no use to its hosts.

// noSpaceMemory is the number of seconds for which a refused write makes a volume faulted although no
// disk is reported as full. A volume's own backing store, or the margin of a held snapshot, has such
// an effect.
const noSpaceMemory = 10

// refusesWrites reports whether the primary of a volume has refused a host's write for lack of space, and
// would probably refuse the next one too.
func refusesWrites(p *ReplicaInput, v *storage.Volume) bool {
	r, l := p.reportOf(v.Config.Primary, v.Config.UUID), p.Leases[v.Config.Primary]
	return r != nil && r.NoSpace != 0 && (l.Clock-r.NoSpace <= noSpaceMemory || v.Store == "" && FullDisk(l.Room) != "")
}

// DiskFaults reports whether the disk of a volume's primary hangs, and whether it is too full for the
// writes of hosts. It reads only Storage and Leases of p.
func DiskFaults(p *ReplicaInput, v *storage.Volume) (hung, full bool) {
	return p.hangError(v.Config.Primary, v.Config.UUID) != "", refusesWrites(p, v)
}

// hostFaultCause returns why a host cannot do I/O although the volume is served, or "". It names no
// host, because a tenant may see it.
func hostFaultCause(p *View, v *storage.Volume) string {
	switch {
	case len(p.CutOff[v.Config.UUID]) > 0:
		return "a host has no path to its primary " + v.Config.Primary + "; for details, run clusteradm status"
	case writesWait(&p.NodeInput, v):
		return WritesWaitCause(v)
	case refusesWrites(&p.ReplicaInput, v):
		return "writes fail, because its disk on " + v.Config.Primary + " is full"
	}
	return ""
}

// addHostFaults adds the problems that hostFaultCause summarizes. is begins their description.
func (out *problems) addHostFaults(p *View, v *storage.Volume, is string) {
	primary := v.Config.Primary
	if hosts := p.CutOff[v.Config.UUID]; len(hosts) > 0 {
		action := "restore the path to " + primary + "; the volume moves to another replica only if all its hosts reach that " +
			"node and it is not pinned"
		if len(p.Storage.Paths) > 0 {
			action += "; if an initiator no longer uses the volume, log it out or run clusteradm session forget with its name"
		}
		out.add(api.ProblemVolumeUnreachable, v.Name, api.Problem{Severity: api.HealthFaulted, What: is + "unreachable",
			Cause:  "there is no path to its primary " + primary + " for " + strings.Join(hosts, ", "),
			Action: action, Command: "clusteradm session list"})
	}
	out.addWritesWait(p, v, is)
	if refusesWrites(&p.ReplicaInput, v) {
		out.add(api.ProblemVolumeFull, v.Name, api.Problem{Severity: api.HealthFaulted, What: is + "out of space",
			Cause:   "writes that need more space fail, because the disk on " + primary + " is full",
			Action:  "free up space on " + strings.Join(v.Config.ISR, " and ") + ", or grow the disk",
			Command: "clusteradm node capacity"})
	}
}
