package leader

import (
	"time"

	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
)

// rejoinTime is how long the surviving nodes have to rejoin after a forced quorum. Each must replace its
// Raft log and its workers, which can take longer than a lease. A node cannot serve or grant locks in
// that time, so its eviction would only take its disks away.
const rejoinTime = 30 * time.Second

// noteForcedQuorum records whether the term that begins is the first after a forced quorum, which leaves
// one voter. A later leader must not wait, because its predecessor may have failed.
func (ld *Leader) noteForcedQuorum() {
	alone := len(ld.Raft.Configuration().Voters()) == 1
	ld.Cluster().Read(func(v machines.View) {
		pause := ErasurePauseIn(v) // it has the time of the rollback
		ld.forced.Store(alone && pause != nil && !pause.Restored && ld.Clock.Wall().Sub(pause.Since).Abs() < rejoinTime)
	})
}

// awaitsSurvivors reports whether the survivors of a forced quorum still have time to rejoin.
func (ld *Leader) awaitsSurvivors() bool {
	return ld.forced.Load() && ld.Table.TimeAsLeader() < rejoinTime
}

// rejoining reports whether a member may be without a lease only because of a forced quorum.
func (ld *Leader) rejoining(l detect.Lost) bool {
	_, renewed := ld.Table.Left(l.Member)
	return !renewed && ld.awaitsSurvivors()
}
