package api

// These codes identify problems with managed filesystems.
const (
	// ProblemFilesystemNotMounted means that a filesystem is not mounted on a host that is online
	// and should have it mounted.
	ProblemFilesystemNotMounted ProblemCode = "filesystem.not-mounted"
	// ProblemFilesystemStillMounted means that a host that was removed from a filesystem has not
	// unmounted it yet.
	ProblemFilesystemStillMounted ProblemCode = "filesystem.still-mounted"
	// ProblemFilesystemNotGrown means that a filesystem is smaller than its volume, or has fewer
	// journals than hosts.
	ProblemFilesystemNotGrown ProblemCode = "filesystem.not-grown"
	// ProblemFilesystemIncomplete means that the creation or the removal of a filesystem has not
	// finished, or that its volume was deleted.
	ProblemFilesystemIncomplete ProblemCode = "filesystem.incomplete"
)
