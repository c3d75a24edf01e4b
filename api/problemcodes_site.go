package api

// These are the codes of the problems of the recovery of a site.
const (
	// ProblemClusterRecoveryUnconfirmed means that recovered services, floating addresses, schedules or
	// notifications stay off until an administrator confirms that the original site is gone.
	ProblemClusterRecoveryUnconfirmed ProblemCode = "cluster.recovery-unconfirmed"
	// ProblemClusterRecoveryIncomplete means that the recovery of a site has failed for some objects. It
	// is advice while the recovery is running.
	ProblemClusterRecoveryIncomplete ProblemCode = "cluster.recovery-incomplete"
)
