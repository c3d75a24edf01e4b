package api

// These codes identify problems with schedules.
const (
	// ProblemScheduleFailed means that the last completed run of a schedule failed.
	ProblemScheduleFailed ProblemCode = "schedule.failed"
	// ProblemScheduleOverdue means that a run of a schedule is more than ten minutes late, usually
	// because the previous run is still in progress.
	ProblemScheduleOverdue ProblemCode = "schedule.overdue"
	// ProblemScheduleGap means that a restored or cloned volume has taken the name of its original, or its place
	// in a service, but only the original has scheduled snapshots or backups.
	ProblemScheduleGap ProblemCode = "schedule.gap"
)
