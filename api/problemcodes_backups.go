package api

// These codes identify problems with backups of volumes.
const (
	// ProblemBackupFailed means that the last backup of a volume to a repository failed.
	ProblemBackupFailed ProblemCode = "backup.failed"
	// ProblemBackupRestorable means that a faulted volume has a backup, which can be restored in place.
	ProblemBackupRestorable ProblemCode = "backup.restorable"
	// ProblemBackupRestoreUnrecorded means that the recovered cluster state is older than a restore in place,
	// so the restored volume must be adopted.
	ProblemBackupRestoreUnrecorded ProblemCode = "backup.restore-unrecorded"
	// ProblemBackupStalled means that a backup job keeps failing, usually because the repository is
	// unreachable. The job continues when the cause is fixed.
	ProblemBackupStalled ProblemCode = "backup.stalled"
	// ProblemBackupDamaged means that a job found a damaged backup, a backup without its manifest, or a
	// damaged header of a repository that it could not repair.
	ProblemBackupDamaged ProblemCode = "backup.damaged"
)
