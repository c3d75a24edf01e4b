package core

import "github.com/blockhouse-san/blockhouse/internal/env"

// Lease returns the values that Valid checks: the incarnation under which a status may be sent, and
// its expiry time. It returns 0, 0 if there is no lease.
func (m *Member) Lease() (incarnation uint64, end env.Boot) {
	if m.term == nil || m.term.phase < serving {
		return 0, 0
	}
	return m.leaseIncarnation, m.term.leaseEnd
}

// Size returns the volume's size in the newest record, in bytes.
func (m *Member) Size() int64 { return m.record.Size }

// Role returns State.Role, at a lower cost than State.
func (m *Member) Role() Role {
	role, _ := m.role()
	return role
}
