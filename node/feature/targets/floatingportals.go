package targets

import (
	"context"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A portal with the takeover mode serve is a floating address for every target. The leader gives it an
// address record, and binds the targets that hosts use there.

// recordPortals brings the address records of the floating portals up to date. It runs on the leader.
func (ex *exports) recordPortals(ctx context.Context) {
	var changes []fsm.Command
	ex.Cluster().Read(func(v machines.View) {
		changes = portalChanges(v.Storage.Shared(), placement.FloatingPortals(v.Members.State()), v.Storage.HasReservations)
	})
	changes = append(changes, sessionBindings(ex.Storage(), ex.Table.Leases())...)
	for _, c := range changes {
		if bind, ok := c.(storage.AddressBind); ok && !mayBind(ex.Storage(), ex.Table.Leases(), &bind) {
			continue
		}
		_, err := ex.Apply(ctx, c)
		if err != nil && ctx.Err() == nil {
			ex.Log.Warn("cannot update the record of a floating portal yet", zap.Any("change", c), zap.Error(err))
		}
	}
}

// portalChanges returns the commands that make the address records match the floating portals.
func portalChanges(s *storage.State, portals map[string]bool, reserved func(iqn string) bool) (out []fsm.Command) {
	for _, ip := range slices.Sorted(maps.Keys(s.Addresses)) {
		if s.Addresses[ip].Portal && !portals[ip] {
			out = append(out, storage.AddressAdopt{Address: ip, Release: true})
		}
	}
	for _, ip := range slices.Sorted(maps.Keys(portals)) {
		a := s.Addresses[ip]
		if a == nil || slices.ContainsFunc(a.NodePorts, func(iqn string) bool { return !reserved(iqn) }) {
			out = append(out, storage.AddressAdopt{Address: ip})
		}
	}
	return out
}

// sessionBindings returns a binding for each session that a worker has reported as unbound. The targets
// that work at the address come first, because a binding can exclude later ones.
func sessionBindings(s *storage.State, leases map[string]lease.Seen) []fsm.Command {
	var working, others []fsm.Command
	for node, l := range leases {
		if l.Left <= 0 || l.Reports[ipc.AddressesFeature] == nil {
			continue
		}
		report, _ := lease.FeatureReport[ipc.AddressesReport](l, ipc.AddressesFeature)
		for ip, targets := range report.Unbound {
			for _, iqn := range targets {
				switch c := (storage.AddressBind{Target: iqn, Address: ip, IfPortal: true}); {
				case !mayBind(s, leases, &c):
				case servesTarget(s, node, s.Targets[iqn]):
					working = append(working, c)
				default:
					others = append(others, c)
				}
			}
		}
	}
	return append(working, others...)
}

// servesTarget reports whether a node is the primary of one of a target's volumes.
func servesTarget(s *storage.State, node string, t *storage.Target) bool {
	return slices.ContainsFunc(t.Numbers(), func(n int) bool { return s.Volumes[t.LUNs[n].Volume].Config.Primary == node })
}

// mayBind reports whether a reported binding is still missing and possible. A login must not take the
// address from the hosts of other targets.
func mayBind(s *storage.State, leases map[string]lease.Seen, c *storage.AddressBind) bool {
	a := s.Addresses[c.Address]
	return a != nil && a.Portal && !a.Binds(c.Target) && s.Targets[c.Target] != nil &&
		placement.RefuseAddresses(status.NewReplicaInput(leases, s), c.Target, append(s.AddressesOf(c.Target), c.Address)) == nil
}
