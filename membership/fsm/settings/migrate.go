package settings

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// MigrationKey is the setting that records a migration. Its value is a JSON object whose field "from"
// is the format before the migration.
const MigrationKey = "cluster.migration"

// migratedFormat is the format that Migrate activates. Like every rule of Apply, it must never change.
const migratedFormat = 4

// Migrate raises an older cluster format to 4, whatever formats the members have reported. The proposer
// must have excluded all older nodes, which would stop at this entry. Migrate has no effect on a cluster
// with format 4 or later. Value: uint32, the active format.
type Migrate struct{}

// FSMKind implements fsm.Command.
func (Migrate) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Config, kindMigrate, 1 }

func (m *Machine) migrate(index uint64) uint32 {
	if m.s.Format < migratedFormat {
		m.s.Version++
		m.put(MigrationKey, &Value{Value: fmt.Sprintf(`{"from":%d}`, m.s.Format), Version: m.s.Version, Changed: index})
		m.s.Format = migratedFormat
	}
	return m.s.Format
}

// RequiredFormat returns the cluster format that a node must support to take part in the cluster. It is
// higher than the active format from a migration until the next activation. Call it inside fsm.FSM.View.
func (m *Machine) RequiredFormat() uint32 {
	if m.s.Values[MigrationKey] != nil {
		return max(m.s.Format, clusterformat.Migration)
	}
	return m.s.Format
}
