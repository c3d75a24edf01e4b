package recovery

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// MayRemove reports whether it is certain that no replica is waiting for the replica on node to return, and that
// this replica is not the best one that remains (SAFETY §1.71). The caller also checks HasLastCloneData.
func (a Assessment) MayRemove(node string) bool {
	c, x := a.config, a.States()
	primary := a.evidence(c.Primary).Report
	hasPrimary := slices.Contains(x.Able, c.Primary) && primary != nil
	switch {
	case a.volume.State != storage.Ready || !slices.Contains(c.Members(), node):
		return true
	case !c.InSync(node):
		// A broken replica must not block the copy from a primary whose disk is failing.
		return a.IsSuperseded(node) || hasPrimary && isOpen(primary) && primary.Replica.Role == core.Serving && a.IsBroken(node)
	case len(c.ISR) == 1:
		return true // the state machine protects the last in-sync replica
	case x.Stuck():
		return slices.Contains(x.Waiting, node) && (a.Data(node).Freshness == Unfilled ||
			slices.ContainsFunc(x.Waiting, func(n string) bool { return n != node && a.isIntact(n) }))
	}
	return hasPrimary && primary.State == "serving"
}

// IsBroken reports whether the replica on node is out of sync and, according to the node, cannot be opened or has
// a failing disk.
func (a Assessment) IsBroken(node string) bool {
	r := a.evidence(node).Report
	return a.config.Other(node) != nil && r != nil && (r.State == "error" || r.State == "failed")
}

// IsSuperseded reports whether the out-of-sync replica on node is of no use for a recovery. That holds if it
// was never complete, or if a readable replica is at least as good.
func (a Assessment) IsSuperseded(node string) bool {
	mine := a.Data(node)
	return !a.MayHaveData(node) || slices.ContainsFunc(a.config.Members(), func(n string) bool {
		d := a.Data(n)
		asNew := d.newer(mine) || d.Freshness == Behind && d.since == mine.since
		return n != node && d.isReadable() && asNew && !d.mixed && !d.blank
	})
}

// HasLastCloneData reports whether the replica on node has finished copying the source of a clone, and no other
// in-sync replica has. It then has the only copy of that data while the source is not available.
func (a Assessment) HasLastCloneData(node string) bool {
	v := a.volume
	return !v.IsFilling(node) && a.MayHaveData(node) &&
		!slices.ContainsFunc(a.config.ISR, func(n string) bool { return n != node && !v.IsFilling(n) })
}
