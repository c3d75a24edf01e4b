package shares

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// Generations returns nasconf.Config.Generation for each NAS service.
func Generations(st *service.State, view machines.View) map[string]string {
	out := map[string]string{}
	for name, x := range st.Services {
		if n, ok := resource.NASOf(&x.Spec); ok {
			if v := view.Storage.Shared().FindVolume(n.Volume); v != nil {
				out[name] = generationOf(v, st.Sharing)
			}
		}
	}
	return out
}

// generationOf identifies a volume and the last events that took its data back in time.
func generationOf(v *storage.Volume, s service.Sharing) string {
	generation := fmt.Sprintf("%s.%d.%d", v.Config.UUID, v.LastRollback, v.Forced.LastLoss())
	if s.RolledBack && v.Config.RolledBack() { // clients may have used another replica in the discarded history
		generation += "." + v.Config.Lineage
	}
	return generation
}
