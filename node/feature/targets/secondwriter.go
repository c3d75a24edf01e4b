package targets

import (
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// secondWriterAdvice reports the volumes to which several logged-in initiators have written, unless
// the volume is meant to be shared.
func secondWriterAdvice(p status.View) (out []api.Problem) {
	writers, luns := map[string][]string{}, map[string]*storage.LUN{} // by volume UUID
	for _, s := range p.LiveSessions() {
		if s.WriteBytes == 0 {
			continue
		}
		if l := onlyWritableLUN(p.Storage.Targets[s.Target]); l != nil && !slices.Contains(writers[l.Volume], s.Initiator) {
			writers[l.Volume], luns[l.Volume] = append(writers[l.Volume], s.Initiator), l
		}
	}
	for _, id := range slices.Sorted(maps.Keys(writers)) {
		v := p.Storage.Volumes[id]
		if len(writers[id]) < 2 || v == nil || v.Disk.MultiHost() ||
			slices.ContainsFunc(p.Storage.LUNsOf(id), func(l storage.LUN) bool { return l.Shared }) {
			continue
		}
		slices.Sort(writers[id])
		out = append(out, api.Problem{Severity: api.HealthOK, Code: api.ProblemVolumeSecondWriter, Kind: "volume", Name: v.Name,
			What:    "several hosts write to volume " + v.Name + ", which corrupts it unless they use a cluster filesystem",
			Cause:   strings.Join(writers[id], ", ") + " are logged in and have written",
			Action:  "log out all hosts but one, or mark the LUN as shared if the hosts coordinate their writes",
			Command: advice.Run("lun create %s --target %s --shared --if-not-exists", v.Name, luns[id].Target)})
	}
	return out
}

// onlyWritableLUN returns the LUN that receives all writes to a target, or nil. Sessions count their
// writes for the whole target. The target of a disk is left out, because its hosts are checked when
// they attach.
func onlyWritableLUN(t *storage.Target) (only *storage.LUN) {
	if t == nil || t.Disk != "" {
		return nil
	}
	for _, l := range t.LUNs {
		if l.ReadOnly {
			continue
		}
		if only != nil {
			return nil
		}
		only = l
	}
	return only
}
