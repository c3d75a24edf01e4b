package voters

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
)

// This file has the rules that a forced quorum and a restore share (docs/design/rollback.md).

// RollbackIncarnation returns the cluster incarnation for a rollback at time now. The result is greater
// than life and rises with the clock, so it also exceeds the incarnations of earlier rollbacks that
// this node does not know about. A random component distinguishes two simultaneous rollbacks. The
// result is never life+1, because a returning node takes that value to mean that the log was
// continued without loss after a tiebreak.
func RollbackIncarnation(life uint64, now time.Time) uint64 {
	return max(life+2, uint64(max(now.Unix(), 0))<<21) + rand.Uint64N(1<<20)
}

// RollbackOf returns the rollback of the cluster state that results from the operator's options.
// saved is true for a restore. A saved state is usually hours old, so a restore revokes
// reservations by default.
func RollbackOf(o api.RollbackOptions, saved bool, now time.Time) machines.Rollback {
	return machines.Rollback{Now: now, Saved: saved, RevokeReservations: o.Revokes(saved), DetachDisks: o.DetachDisks}
}

// Outdated returns api.ForcePlan.Outdated for a state that is to be rolled back without the nodes
// in absent.
func Outdated(v machines.View, absent []string) (volumes []string) {
	for _, x := range v.Storage.Shared().ListVolumes() {
		on := x.Config.Members()
		if len(on) > 1 && slices.ContainsFunc(on, func(node string) bool { return slices.Contains(absent, node) }) {
			volumes = append(volumes, x.Name)
		}
	}
	return volumes
}

// Unavailable returns api.ForcePlan.Unavailable for a state that is to be rolled back without the
// nodes in absent.
func Unavailable(v machines.View, absent []string) (volumes []string) {
	present := func(node string) bool { return !slices.Contains(absent, node) }
	for _, x := range v.Storage.Shared().ListVolumes() {
		if !x.Reaches() && !slices.ContainsFunc(x.Config.Members(), present) {
			volumes = append(volumes, x.Name)
		}
	}
	return volumes
}

// HostAccess returns api.ForcePlan.Reserved and HostDisks for a state that is to be rolled back.
// A deleted volume counts too, because an undeletion restores its registrations.
func HostAccess(v machines.View) (reserved, disks []string) {
	state := v.Storage.Shared()
	for _, x := range slices.Concat(state.ListVolumes(), state.ListDeleted()) {
		if state.Deleted[x.Config.UUID] != nil {
			x.Name += " (deleted)"
		}
		if r, _ := v.PR.Volume(x.Config.UUID); len(r.Registrations) > 0 {
			reserved = append(reserved, x.Name)
		}
		if x.Disk == nil {
			continue
		}
		for _, h := range x.Disk.Hosts {
			if !h.Member {
				disks = append(disks, x.Name+" ("+h.Name+")")
			}
		}
	}
	return reserved, disks
}

// Settle completes the decision in s after the Raft log has been rewritten or set aside. A node
// that follows a rollback forgets its arbiter and learns it again from the new log, because that
// log may name a different arbiter under the same version (SAFETY §6.18).
func (s *QuorumState) Settle() {
	if s.Phase == race.Rejoin && s.ByForce() && !mutation.Off(mutation.RollbackForgetsArbiter) {
		s.Arbiter, s.Version = arbiter.Spec{}, 0
	}
	s.State, s.Rollback = race.State{Incarnation: s.Next}, api.RollbackOptions{}
}
