package shares

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// Generations returns nasconf.Config.Generation for each NAS service.
func Generations(st *service.State, view machines.View) map[string]string {
	out := map[string]string{}
	for name, x := range st.Services {
		if n, ok := resource.NASOf(&x.Spec); ok {
			if v := view.Storage.Shared().FindVolume(n.Volume); v != nil {
				out[name] = fmt.Sprintf("%s.%d", v.Config.UUID, v.LastRollback)
			}
		}
	}
	return out
}
