package targets

import (
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// secondWriterAdvice reports the volumes to which several logged-in initiators have written, unless
// the volume is meant to be shared.
func secondWriterAdvice(p status.View) (out []api.Problem) {
	writers := ipc.WritersReport{}
	for _, node := range slices.Sorted(maps.Keys(p.Leases)) {
		if l := p.Leases[node]; l.Left > 0 {
			report, _ := lease.FeatureReport[ipc.WritersReport](l, ipc.WritersFeature)
			maps.Copy(writers, report)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(writers)) {
		v, luns := p.Storage.Volumes[id], p.Storage.LUNsOf(id)
		// The target of a disk is left out, because its hosts are checked when they attach.
		i := slices.IndexFunc(luns, func(l storage.LUN) bool { return !l.ReadOnly && p.Storage.Targets[l.Target].Disk == "" })
		if i < 0 || v == nil || v.Disk.MultiHost() || slices.ContainsFunc(luns, func(l storage.LUN) bool { return l.Shared }) {
			continue
		}
		out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemVolumeSecondWriter, Kind: "volume", Name: v.Name,
			What:    "several hosts write to volume " + v.Name + ", which corrupts it unless they use a cluster filesystem",
			Cause:   strings.Join(writers[id], ", ") + " are logged in and have written",
			Action:  "log out all hosts but one, or mark the LUN as shared if the hosts coordinate their writes",
			Command: advice.Run("lun create %s --target %s --shared --if-not-exists", v.Name, luns[i].Target)})
	}
	return out
}
