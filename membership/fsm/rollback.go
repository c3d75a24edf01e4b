package fsm

import "time"

// FormatWithRollbacks is the cluster format that lets a cluster repair what a rollback of the
// Raft log leaves behind: node incarnations and replicas that the log does not know.
const FormatWithRollbacks = 3

const (
	// floorRate is how fast the floor of the counters rises, per second. It leaves counters of 31
	// bits enough room until the year 2060.
	floorRate = 2
	// floorMax limits the floor when the clock is far in the future.
	floorMax = 1 << 31
	// rollbackMargin is added to a counter that has overtaken the floor.
	rollbackMargin = 1 << 20
)

// floorStart is the time at which the floor of the counters is zero.
var floorStart = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

// Raise returns the value at which a counter continues after a rollback at time now. Nodes,
// replicas and applications remember values from the history that the rollback discards, so the
// counter must continue above them (SAFETY §6.16).
//
// The result is a floor that rises with the clock. A fixed margin would not be enough, because two
// restores of one file would then continue at the same value. A counter that has overtaken the
// floor, or one on a node whose clock is not set, gets a fixed margin instead.
func Raise(counter uint64, now time.Time) uint64 {
	seconds := max(now.Unix()-floorStart.Unix(), 0)
	if floor := min(uint64(seconds)*floorRate, floorMax); floor > counter {
		return floor
	}
	return counter + rollbackMargin
}

// FirstAddressPort is the lowest relative target port of a floating address. The ports below it belong
// to the nodes, which use their index.
const FirstAddressPort = 20001
