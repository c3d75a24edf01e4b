package storage

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// VolumeAdopt recreates the record of a volume whose record was lost. Volume.Config.ISR lists the
// nodes that have a replica, and Epoch is the highest epoch that any of them has stored. As after a
// restore, the volume is not served until the newest replica has been identified (see Unproven).
// Value: Volume.
type VolumeAdopt struct {
	Request string    `json:"request"`
	Volume  NewVolume `json:"volume"`
	Epoch   uint64    `json:"epoch"`
	// Protected keeps host tokens that name no volumes from attaching the volume. Since clusterformat.Recovery.
	Protected bool `json:"protected,omitempty"`
}

// FSMKind implements fsm.Command.
func (c VolumeAdopt) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Protected {
		return fsm.Storage, kindVolumeAdopt, 4
	}
	if c.Volume.version() >= 4 {
		return fsm.Storage, kindVolumeAdopt, 3
	}
	if c.Volume.extended() {
		return fsm.Storage, kindVolumeAdopt, 2
	}
	return fsm.Storage, kindVolumeAdopt, 1
}

// Validate implements fsm.Validator.
func (c *VolumeAdopt) Validate() error {
	if c.Epoch == 0 {
		return fmt.Errorf("adopt volume %s: the epoch is missing", c.Volume.Name)
	}
	if len(c.Volume.Absent) > 0 {
		return fmt.Errorf("adopt volume %s: only existing replicas can be adopted", c.Volume.Name)
	}
	return first(needRequest("adopt volume", c.Request), c.Volume.Validate())
}

func (m *Machine) volumeAdopt(index uint64, c *VolumeAdopt) (any, error) {
	v, err := m.volumeOfRequest("adopt volume", c.Request, c.Volume.Name)
	if err != nil {
		return nil, err
	}
	if v == nil {
		if err := m.checkNew(&c.Volume); err != nil {
			return nil, err
		}
		// The data exists already, so the quota does not limit it. The tenant must exist, though.
		if err := m.checkQuota("adopt volume", c.Volume.Name, c.Volume.Owner, 0, false); err != nil {
			return nil, err
		}
		v = m.put(index, c.Request, &c.Volume)
		v.Config.Epoch = c.Epoch
		v.resume(addEpochs)
		if c.Protected {
			v.SourceAccess = SourceProtected
		}
	}
	return v.Clone(), nil
}
