package api

// These codes identify problems with scratch volumes.
const (
	// ProblemVolumeDrill means that the scratch volume of a drill exists, because the drill is running or
	// has been neither verified nor discarded.
	ProblemVolumeDrill ProblemCode = "volume.drill"
)
