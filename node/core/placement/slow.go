package placement

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// isSlow reports whether the disk of the replica of v on a node is slow.
func (p *Paths) isSlow(v *storage.Volume, node string) bool {
	return slices.ContainsFunc(p.view.SlowDisks(&v.Config), func(d core.SlowDisk) bool { return d.Node == node })
}

// leaveSlowDisk moves a volume or group away from a primary whose disk is slow, so that the new primary
// can continue without that replica. With two replicas, hosts would wait for the slow one anyway. Nothing
// forces the move, so it respects pins and takes the volume from no host (SAFETY §12.4).
func (t *Planner) leaveSlowDisk(now env.Boot, volumes []*storage.Volume, nodes []StorageNode) fsm.Command {
	i := slices.IndexFunc(volumes, func(v *storage.Volume) bool {
		return len(v.Config.ISR) > max(2, v.Config.MinInSync) && t.paths.served(v) && t.paths.isSlow(v, v.Config.Primary)
	})
	if i < 0 || slices.ContainsFunc(volumes, hasPreference) {
		return nil
	}
	v := volumes[i]
	b := t.backoffOf(volumes[0], now)
	to := t.paths.destination(v, nodes, func(c *Candidate) bool { return c.improves() && !c.unlinked })
	if to == nil || b.waits(now) {
		return nil
	}
	b.moved(now)
	return t.handOver(v, to.Node, "the disk of "+v.Config.Primary+" is slow")
}
