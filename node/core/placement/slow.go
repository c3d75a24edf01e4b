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

// hasBadPortals reports whether the probes of other nodes fail at every portal of a node.
func (p *Paths) hasBadPortals(node string) bool {
	if p.badPortals == nil {
		p.badPortals = p.view.NodesWithBadPortals()
	}
	return p.badPortals[node]
}

// leaveSlowNode moves a volume or group away from a primary that slows its hosts down. If its disk is slow, the new
// primary can continue without that replica; with two replicas, hosts would wait for the slow one anyway. If its portals
// lose packets, hosts can still log in, so followHosts does not act. Nothing forces the move, so it respects pins and
// takes the volume from no host (SAFETY §12.4).
func (t *Planner) leaveSlowNode(now env.Boot, volumes []*storage.Volume, nodes []StorageNode) fsm.Command {
	var why string
	i := slices.IndexFunc(volumes, func(v *storage.Volume) bool {
		switch c := &v.Config; {
		case !t.paths.served(v):
		case len(c.ISR) > max(2, c.MinInSync) && t.paths.isSlow(v, c.Primary):
			why = "the disk of " + c.Primary + " is slow"
		case t.paths.hasBadPortals(c.Primary):
			why = "the iSCSI portals of " + c.Primary + " lose packets"
		}
		return why != ""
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
	return t.handOver(v, to.Node, why)
}
