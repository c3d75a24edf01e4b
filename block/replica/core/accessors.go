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

// Resync returns the replica that the primary is resyncing, and the bytes that are left to compare. It returns
// "" if no replica has anything left.
func (m *Member) Resync() (node string, left int64) {
	for _, p := range m.peers {
		if p.mode == following && p.resync != nil && p.resync.work.n > 0 {
			return p.node, int64(p.resync.work.n) * ChunkSize
		}
	}
	return "", 0
}

// Redundancy returns the number of in-sync replicas, or 0 if that is so low that writes wait.
func (m *Member) Redundancy() int {
	if m.record.BelowMinimum() {
		return 0
	}
	return len(m.record.ISR)
}
