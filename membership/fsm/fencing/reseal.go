package fencing

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// Sealed implements members.Secrets. It returns the secrets of the fence devices.
func (m *Machine) Sealed() []members.Sealed {
	var out []members.Sealed
	for _, d := range m.s.Devices {
		if len(d.Sealed) > 0 {
			out = append(out, members.Sealed{Kind: members.SecretOfDevice, Name: d.Name, Owner: SealOwner(d.Name),
				Key: d.Key, Was: d.Sealed})
		}
	}
	return out
}

// Reseal implements members.Secrets. It updates Changed, so a concurrent DeviceSet that is based on
// the old record fails and must read the device again.
func (m *Machine) Reseal(index uint64, name, key string, next []byte) {
	d := m.s.Devices[name].clone()
	d.Key, d.Sealed, d.Changed = key, slices.Clone(next), index
	m.s.Devices[name] = &d
}
