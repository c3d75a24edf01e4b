package race

import "github.com/blockhouse-san/blockhouse/internal/assert/mutation"

// Half describes a node's partition at the time when it contacts another node. A forced quorum
// starts a new cluster incarnation on an operator's confirmation that the lost nodes are powered
// off. If that is wrong and a majority of those nodes keeps running, the result is split brain.
type Half struct {
	Life uint64 // cluster incarnation of the node's Raft log
	// Lives reports that the partition has a quorum, is electing a leader, or has stopped because
	// of split brain (see Apart).
	Lives bool
	// Apart reports that the node has detected the other partition, whose cluster incarnation is
	// Other, and has stopped.
	Apart bool
	Other uint64
}

// Meeting is a node's reaction to the history that another node reports.
type Meeting int

// The possible reactions.
const (
	GoOn   Meeting = iota // do nothing
	Follow                // the cluster continued with the other node's log; set ours aside
	Part                  // split brain; stop until an operator has chosen a partition
)

// Meet returns how a node in partition own reacts to a node in partition other. If both partitions
// are running, both stop, because neither knows what hosts wrote through the other. They then
// follow only an incarnation that is later than both, because only that can have been chosen by an
// operator who knew of both.
func (own Half) Meet(other Half) Meeting {
	if mutation.Off(mutation.HalvesStop) {
		if other.Life > own.Life && !own.Lives {
			return Follow
		}
		return GoOn
	}
	knows := other.Apart && other.Other == own.Life // the other partition has stopped because of ours
	switch {
	case own.Apart && (other.Life <= own.Life || other.Life <= own.Other):
		return GoOn
	case own.Apart:
		return Follow
	case other.Life > own.Life && (own.Lives || knows):
		return Part
	case other.Life > own.Life:
		return Follow
	case other.Life == own.Life && other.Apart:
		return Part // a node of our partition has detected the split brain
	case other.Life < own.Life && (other.Lives || knows):
		return Part
	}
	return GoOn
}
