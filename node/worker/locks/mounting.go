package locks

import (
	"strings"

	"github.com/blockhouse-san/blockhouse/dlm/kctl"
)

// mountsInProgress holds the lockspaces that the kernel has opened, and whose filesystem it has not
// finished mounting. The zero value is ready to use.
type mountsInProgress struct{ spaces map[string]bool }

// observe takes each kernel event in order, and reports whether it is the successful check of a
// journal during a mount. gfs2 sends the same event for that check as for the replay of a failed
// node's journal, even if the journal is clean.
func (m *mountsInProgress) observe(x kctl.Event) (journalCheck bool) {
	_, spaceOfTable, _ := strings.Cut(x.Space, ":")
	switch x.Kind {
	case kctl.Opens:
		if m.spaces == nil {
			m.spaces = map[string]bool{}
		}
		m.spaces[x.Space] = true
	case kctl.Closes:
		delete(m.spaces, x.Space)
	case kctl.Mounted:
		delete(m.spaces, spaceOfTable)
	default:
	}
	return x.Kind == kctl.Replayed && x.Done && m.spaces[spaceOfTable]
}
