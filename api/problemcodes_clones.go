package api

// These codes identify problems with clones.
const (
	// ProblemCloneStalled means that a replica of a clone cannot copy the rest of its snapshot, for
	// example because its node is down or its disk is nearly full.
	ProblemCloneStalled ProblemCode = "clone.stalled"
	// ProblemCloneSourceUnavailable means that no online node has the snapshot from which a clone or
	// a view reads.
	ProblemCloneSourceUnavailable ProblemCode = "clone.source-unavailable"
)
