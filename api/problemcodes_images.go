package api

// These codes identify problems with imports and restores.
const (
	// ProblemVolumeIncomplete means that the import or the restore of a new volume was abandoned or
	// interrupted, so that hosts cannot use the volume.
	ProblemVolumeIncomplete ProblemCode = "volume.incomplete"
)
