// Package lockrun implements "clusteradm lock run", which runs a command under a cluster lock. The
// command and everything that it starts are called the job. Two processes run it:
//
//	runner    the process that the user started; it prints messages and forwards signals
//	└ keeper  takes the lock, starts the command, and releases the lock when the job has ended
//	  └ COMMAND, in the runner's process group, as if the runner had started it itself
//
// A job never continues without its lock. The keeper kills the job if the runner dies, if the node
// lease expires, or if clusterd stops. The runner kills the job if the keeper dies. If both die,
// the lock manager finds the job through internal/files/jobfile, kills it, and holds the lock until then.
//
// If the lock manager restarts, the keeper reconnects and resumes the lock. Meanwhile the job may
// run for as long as the last node lease that the keeper received.
package lockrun
