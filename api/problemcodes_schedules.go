package api

// These codes identify problems with schedules.
const (
	// ProblemScheduleFailed means that the last completed run of a schedule failed.
	ProblemScheduleFailed ProblemCode = "schedule.failed"
	// ProblemScheduleOverdue means that a run of a schedule is more than ten minutes late, usually
	// because the previous run is still in progress.
	ProblemScheduleOverdue ProblemCode = "schedule.overdue"
)
