package status

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// ErasureGate returns the gate that decides whether data may be erased.
func ErasureGate(p *ErasureInput) erasure.Gate {
	active, reporting := 0, 0
	for name, r := range p.Members.Members {
		if !r.Active() {
			continue
		}
		active++
		if p.Leases[name].Left > 0 {
			reporting++
		}
	}
	return erasure.Gate{Pause: p.ErasurePause, Incomplete: p.Stale || reporting <= active/2,
		ClocksDisagree: clocksDisagree(lease.Clocks(p.Leases)),
		Differ: func(v *storage.Volume) bool {
			return DifferenceOf(p.VerificationInput(), v).Bytes > 0 || len(p.DisputedSnapshots(v)) > 0
		},
		KeepsBlocks: func(v *storage.Volume) bool { return p.unverifiedBlocks(v).Kept > 0 },
		Unverified: func(v *storage.Volume) bool {
			_, recorded := p.Unverified[v.Config.UUID] // the replica that has accepted the blocks may be gone
			return recorded || p.unverifiedBlocks(v).Blocks > 0
		}}
}

// unverifiedBlocks adds up the counts of unverified blocks that the replicas of v report.
func (p *LeaseInput) unverifiedBlocks(v *storage.Volume) (sum integrity.Unverified) {
	if !v.Integrity {
		return sum
	}
	for _, node := range v.Config.Members() {
		if r := p.Leases[node].Report(v.Config.UUID); r != nil && r.Checks != nil {
			sum.Blocks += r.Checks.Unverified.Blocks
			sum.Kept += r.Checks.Unverified.Kept
		}
	}
	return sum
}

// clocksDisagree reports whether clockProblems finds a problem in the sorted clocks.
func clocksDisagree(clocks []time.Time) bool {
	return len(clocks) > 0 && !slices.ContainsFunc(clocks, func(c time.Time) bool {
		return c.Sub(clocks[0]) <= clockLimit && clocks[len(clocks)-1].Sub(c) <= clockLimit
	})
}
