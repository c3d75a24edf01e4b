package target

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// readOnly reports whether the access list restricts an initiator, by its normalized name, to
// reading.
func (a *ACL) readOnly(initiator string) bool {
	return slices.ContainsFunc(a.ReadOnly, func(n string) bool { return iscsi.NormalizeName(n) == initiator })
}

// writeProtected reports whether the session may not modify the medium behind a LUN.
func (s *session) writeProtected(e *entry) bool {
	return s.readOnly || e.readOnly || e.lu.mode.writeProtected() || e.lu.dev.Info().Caps.ReadOnly
}

// affectsWriters reports whether a command can block or slow down the writes of other initiators.
// Reservations, mode pages and the presence of the medium are shared by all initiators.
func affectsWriters(cdb *scsi.CDB) bool {
	if cdb.Cmd.Op == scsi.OpStartStopUnit {
		return cdb.Is(scsi.FLoEj)
	}
	return cdb.Cmd.Effect == scsi.EffectReserve || cdb.Cmd.Effect == scsi.EffectConfig
}

// abortsOthers reports whether a task management function aborts the commands of other initiators.
func abortsOthers(f iscsi.TaskFunc) bool {
	return f == iscsi.FuncClearTaskSet || f == iscsi.FuncLUReset || f == iscsi.FuncTargetWarmReset ||
		f == iscsi.FuncTargetColdReset
}
