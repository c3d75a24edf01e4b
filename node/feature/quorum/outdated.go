package quorum

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// tiebreakDelay returns how long this node lets the other voter go first in a tiebreak (SAFETY §6.23). Current
// data counts first, and then a working disk and control process. If the other voter is dead, the delay must not make
// the watchdog reset this node.
func (pa *Partitions) tiebreakDelay(voters []string) time.Duration {
	me := pa.Self().Node
	i := slices.Index(voters, me)
	if len(voters) != 2 || i < 0 {
		return 0
	}
	if !yields(pa.Storage(), me, voters[1-i], pa.MayBeImpaired()) {
		return 0
	}
	times := pa.Config.Times()
	if pa.Config.Watchdog.Device != "" {
		return max(0, min(2*times.TTL, times.TOrphan-pa.Votes.TiebreakTime()))
	}
	return 2 * times.TTL
}

// leadsTooSlowly reports whether this node lacks a lease only through its own fault. The other voter still follows it
// and would not enter a tiebreak, so this node would win however long it waits.
func (pa *Partitions) leadsTooSlowly(voters []string) bool {
	return pa.MayBeImpaired() && pa.Raft.IsLeader() &&
		slices.ContainsFunc(voters, func(v string) bool { return v != pa.Self().Node && pa.Raft.Answers(v) })
}

// yields reports whether node should let other go first.
func yields(s *storage.State, node, other string, impaired bool) bool {
	return isMoreOutdated(s, node, other) || impaired && !isMoreOutdated(s, other, node)
}

// isMoreOutdated reports whether more replicated volumes depend on other than on node. Volumes with one
// replica do not count, because they would delay every tiebreak of a healthy cluster.
func isMoreOutdated(s *storage.State, node, other string) bool {
	behind := 0
	for _, v := range s.Volumes {
		switch c := &v.Config; {
		case v.State != storage.Ready || len(c.ISR) != 1 || len(c.Others) == 0:
		case c.Primary == other:
			behind++
		case c.Primary == node:
			behind--
		}
	}
	return behind > 0
}
