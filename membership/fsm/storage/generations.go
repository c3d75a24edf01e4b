package storage

import (
	"fmt"
	"maps"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithAges is the first cluster format in which a volume's record holds the data generations
// (ages) of its in-sync replicas.
const FormatWithAges = 2

// VolumeAges records the data generations of the in-sync replicas of volumes that Node serves. A
// replica that returns with a lower generation was rolled back (SAFETY §1.27). An entry is ignored
// if its epoch is not the volume's current epoch, or if another node serves the volume. Value: nil.
type VolumeAges struct {
	Node    string       `json:"node"`
	Volumes []CopiesAges `json:"volumes"`
}

// CopiesAges holds the data generations of a volume's in-sync replicas, by node.
type CopiesAges struct {
	UUID  string            `json:"uuid"`
	Epoch uint64            `json:"epoch"` // the epoch in which the replicas are in sync
	Ages  map[string]uint64 `json:"ages"`
}

// FSMKind implements fsm.Command.
func (VolumeAges) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindVolumeAges, 1 }

// Validate implements fsm.Validator.
func (c *VolumeAges) Validate() error {
	if c.Node == "" || len(c.Volumes) == 0 {
		return fmt.Errorf("record data generations of replicas: a node and at least one volume are required")
	}
	return nil
}

func (m *Machine) volumeAges(c *VolumeAges) (any, error) {
	for _, said := range c.Volumes {
		v := m.s.Volumes[said.UUID]
		if v == nil || v.Config.Epoch != said.Epoch || v.Config.Primary != c.Node {
			continue
		}
		v = m.s.renewVolume(v)
		if v.Ages == nil {
			v.Ages = map[string]uint64{}
		}
		for node, age := range said.Ages {
			v.Ages[node] = max(v.Ages[node], age)
		}
		v.pruneAges(&v.Config)
	}
	return nil, nil
}

// pruneAges discards the data generations that became invalid when the configuration changed from
// old. These belong to replicas that were or are out of sync, or that an operator declared in sync.
// A volume with a single replica keeps no generation (except the unproven marker), because there is
// no better replica to use.
func (v *Volume) pruneAges(old *replica.Config) {
	c := &v.Config
	maps.DeleteFunc(v.Ages, func(node string, age uint64) bool {
		return c.Lineage != old.Lineage || len(c.Members()) == 1 && !core.IsUnproven(age) ||
			!old.InSync(node) || !c.InSync(node)
	})
	if len(v.Ages) == 0 {
		v.Ages = nil
	}
}
