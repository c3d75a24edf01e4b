package volumerecovery

import (
	"context"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// findUnrecorded is a leader task that searches the nodes for volumes that have lost their record.
func (m *Recovery) findUnrecorded(ctx context.Context) {
	m.unrecorded.Store(new(lostVolumes(m.stores.Strays(ctx))))
}

// unrecordedProblems reports each volume that has data on a node but no record.
func (m *Recovery) unrecordedProblems(p status.View) (out []api.Problem) {
	lost := m.unrecorded.Load()
	if lost == nil || p.Stale {
		return nil
	}
	for _, l := range *lost {
		if isRecorded(p.Storage, l.UUID) || !l.Newest.HasData() {
			continue
		}
		// The administrator has accepted the loss of the discarded history, so an undone restore in place is advice.
		if v := p.Storage.VolumeByIdentity(l.Newest.Label.Identity.UUID); v != nil {
			out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemBackupRestoreUnrecorded, Kind: "backup",
				Name: v.Name, What: "volume " + v.Name + " may be missing a restore in place, and the writes that followed it",
				Cause:   "the recovered cluster state has no record of the restored volume " + l.UUID + ", which has the same WWID",
				Action:  "recover the restored volume under another name, and check which of the two has the data that you need",
				Command: recovery.Command(v.Name, l.UUID) + " --as NAME"})
			continue
		}
		name, command := l.name(), recovery.Command(l.name(), l.UUID)
		if l.Name == "" || p.Storage.VolumeByName(name) != nil || identityRival(p.Storage, &l, *lost) != "" {
			command += " --as NAME"
		}
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemVolumeUnrecorded, Kind: "replica", Name: l.UUID,
			What:   "volume " + name + " has data on " + strings.Join(l.Replicas, ", ") + ", but hosts cannot use it",
			Cause:  "the cluster state has no record of it, because the state is older than the volume or belongs to another cluster",
			Action: "recover the volume, and then create its LUNs again or delete it", Command: command})
	}
	return out
}
