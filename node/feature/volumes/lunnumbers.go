package volumes

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// maxPortableLUN is the highest LUN number that hosts with one-byte LUNs can address.
const maxPortableLUN = 255

// selectedNumberWarning returns the warnings about a LUN number that the cluster has selected. The pause of
// erasure is not nil until an administrator has reviewed a rollback of the cluster state.
func selectedNumberWarning(s *storage.State, l storage.LUN, pause *erasure.Pause) (text string) {
	var condition string
	switch t := s.Targets[l.Target]; {
	case pause == nil || t == nil:
	case t.Created > pause.Index:
		condition = "a target with this name existed before " + pause.Cause()
	case pause.Restored:
		condition = "the same saved cluster was restored and used before"
	}
	if condition != "" {
		text = fmt.Sprintf("if %s, a host may still use LUN %d for a forgotten volume, and now writes to this volume; "+
			"in that case, delete the LUN and choose an unused number with --lun", condition, l.Number)
	}
	if l.Number > maxPortableLUN {
		text = advice.JoinWarnings(text, fmt.Sprintf("some hosts cannot address LUN %d, because it is above %d; "+
			"for such a host, use another target, or add --lun with a lower number that no host uses any longer", l.Number, maxPortableLUN))
	}
	return text
}
