package lifecycle

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// setAside returns the set-aside replicas.
func (w *world) setAside() []api.LostVolume {
	w.t.Helper()
	return slices.DeleteFunc(list[api.LostVolume](w, api.PathLost), func(l api.LostVolume) bool { return l.SetAside == nil })
}

// adoptSetAside adopts the set-aside replicas of v. The new volumes are not in the model.
func (w *world) adoptSetAside(v *modelVolume) (adopted []*modelVolume) {
	w.t.Helper()
	for _, l := range w.setAside() {
		if l.SetAside.VolumeUUID != v.uuid {
			continue
		}
		name := w.newName("aside")
		w.logf("adopting the set-aside replica of %s on %v as %s", v.name, l.Replicas, name)
		var record api.Volume
		w.call("POST", api.PathLost+"/"+l.UUID+"/adopt", api.VolumeAdopt{As: name, RequestID: name}, &record)
		adopted = append(adopted, &modelVolume{uuid: record.UUID, name: name, blockSize: v.blockSize})
	}
	return adopted
}

// discardSetAside discards the set-aside replicas that the model does not need.
func (w *world) discardSetAside() {
	w.t.Helper()
	for _, l := range w.setAside() {
		w.logf("discarding the set-aside replica of %s on %v", l.Name, l.Replicas)
		w.remove(api.PathLost + "/" + l.UUID)
	}
}

// resumeErasure ends the pause of automatic erasure that follows a recovery. The operator accepts every
// waiting erasure, so the next check fails if one of them destroys data of the model.
func (w *world) resumeErasure() {
	w.t.Helper()
	if w.status().Format.Known < 4 { // release 0.3.0 has no pause
		return
	}
	testwait.Until(w.t, "erasure resumes", stepLimit, func() error {
		waiting := get[api.Erasures](w, api.PathErasures)
		if !waiting.Paused {
			return nil
		}
		return w.try("POST", api.PathErasures+"/resume", api.ErasureResume{Plan: waiting.Plan}, nil)
	})
}
