package api

// These codes identify problems with backups of volumes.
const (
	// ProblemBackupFailed means that the last backup of a volume to a repository failed.
	ProblemBackupFailed ProblemCode = "backup.failed"
	// ProblemBackupStalled means that a backup job keeps failing, usually because the repository is
	// unreachable. The job continues when the cause is fixed.
	ProblemBackupStalled ProblemCode = "backup.stalled"
	// ProblemBackupDamaged means that a verification or a restore found a damaged backup.
	ProblemBackupDamaged ProblemCode = "backup.damaged"
)
