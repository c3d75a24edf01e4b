package storage

import (
	"slices"

	fsmmembers "github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// Sealed implements members.Secrets. It returns the sealed secrets of the accounts.
func (m *Machine) Sealed() []fsmmembers.Sealed {
	var out []fsmmembers.Sealed
	for _, a := range m.s.Accounts {
		out = append(out,
			fsmmembers.Sealed{Kind: fsmmembers.SecretOfAccount, Name: a.Name, Owner: a.Name, Key: a.Key, Was: a.Sealed})
	}
	return out
}

// Reseal implements members.Secrets. The secret is the same, so no target changes.
func (m *Machine) Reseal(_ uint64, name, key string, next []byte) {
	defer m.changed()
	a := m.s.Accounts[name].Clone()
	a.Key, a.Sealed = key, slices.Clone(next)
	m.s.Accounts[name] = &a
}
