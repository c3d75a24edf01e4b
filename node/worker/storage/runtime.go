package storage

import (
	"os"
	"runtime"
	"runtime/debug"
)

// gcPercent is the worker's GOGC value. The live heap is only a few MiB, and the data path takes
// its buffers from pools. With the default of 100, the collector would run after every few MiB of
// garbage. The higher value costs a few times the live heap.
const gcPercent = 300

// minProcs is the minimum GOMAXPROCS. A system call that waits for a disk keeps its P until the
// runtime retakes it, so with two Ps, two waiting disks would stall everything. Each extra P makes
// threads spin looking for work: on two processors, four Ps cost a tenth of the write throughput to
// two replicas.
const minProcs = 3

// TuneRuntime sets the garbage collector and the number of processors for a process that
// serves storage, unless the administrator did (GOGC, GOMAXPROCS).
func TuneRuntime() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	if os.Getenv("GOMAXPROCS") == "" && runtime.GOMAXPROCS(0) < minProcs {
		runtime.GOMAXPROCS(minProcs)
	}
}
