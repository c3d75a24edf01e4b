package volumes

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// SecondWriterWarning returns a warning if a LUN lets other hosts write to a volume that is in use.
func (m *Catalog) SecondWriterWarning(l storage.LUN) string {
	if l.ReadOnly || l.Shared {
		return ""
	}
	others := m.Uses(l.Volume).Without(func(u storage.Use) bool { return u.Target == l.Target })
	all := others.Warnings(storage.OpExport)
	if len(all) == 0 {
		return ""
	}
	return all[0].Why + ", and the hosts of this LUN can now write to it too; that corrupts the volume unless all hosts " +
		"coordinate their writes; if they do, create the LUN with --shared"
}

// reusedNumberWarning returns a warning if a new LUN has a number that another volume had before.
func reusedNumberWarning(s *storage.State, l storage.LUN) string {
	if !s.RetiredFor(l.Target, l.Number, l.Volume) {
		return ""
	}
	return fmt.Sprintf("LUN %d may have belonged to another volume before, and a host that still uses that disk now writes "+
		"to this volume; without --lun, the cluster selects an unused number", l.Number)
}
