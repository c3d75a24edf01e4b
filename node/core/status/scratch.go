package status

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
)

// withoutScratch removes the problems that a check or a drill causes by itself, so that neither raises an
// alert. The faults of a drill's volume remain, because the administrator may have to repair them.
func withoutScratch(s *storage.State, list []api.Problem) []api.Problem {
	volumes := map[string]api.ScratchPurpose{}
	for _, v := range s.Volumes {
		if id, ok := scratch.OfVolume(v); ok {
			volumes[v.Name] = id.Purpose
		}
	}
	expected := []api.ProblemCode{api.ProblemVolumeCreating, api.ProblemVolumeRemoving, api.ProblemVolumeSingleReplica}
	return slices.DeleteFunc(list, func(x api.Problem) bool {
		if x.Kind == "target" {
			_, ok := scratch.OfTarget(s, s.Targets[x.Name])
			return ok
		}
		purpose := volumes[x.Name]
		return x.Kind == "volume" && (purpose == api.ScratchCheck || purpose == api.ScratchDrill && slices.Contains(expected, x.Code))
	})
}
