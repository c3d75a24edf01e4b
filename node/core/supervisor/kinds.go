package supervisor

import (
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

// Kind describes a kind of worker, which is a process that runs alongside the control process.
type Kind struct {
	Name ipc.Kind
	// Has reports whether a node with the given roles runs this worker.
	Has func(config.Roles) bool
	// Sections selects the parts of the cluster state that the worker receives.
	Sections ipc.Section
	// Needed reports whether a state contains work for the worker, which is started only then. If
	// Needed is nil, the worker always runs.
	Needed func(ipc.State) bool
	// ReportDeath makes the supervisor report this worker's exit to the cluster immediately. At
	// most one kind may set it.
	ReportDeath bool
	// RequestsAtShutdown is true if the worker sends requests to the Raft log while it shuts down.
	RequestsAtShutdown bool
	// Replaced is true if restarting the worker interrupts nothing. A worker that runs a different
	// binary than the control process is then replaced.
	Replaced bool
	// Busy reports whether the old worker must be kept, because its successor would have to repeat
	// the work in progress. A kind that sets Replaced must set Busy.
	Busy func(runDir string) bool
}

// Kinds lists all workers in shutdown order. Services come first because they depend on the other
// workers. To add a worker, add an entry here and its main function in cmd/clusterd.
var Kinds = []Kind{
	{Name: ipc.Services, Has: func(r config.Roles) bool { return r.Host },
		Sections: ipc.SectionServices, Needed: func(s ipc.State) bool { return len(s.Services) > 0 }, RequestsAtShutdown: true,
		Replaced: true, Busy: startsAService},
	{Name: ipc.Storage, Has: func(r config.Roles) bool { return r.Storage },
		Sections: ipc.SectionMembers | ipc.SectionStorage | ipc.SectionReservations | ipc.SectionNouns, ReportDeath: true},
	// The state of hundreds of volumes is large, and the locks worker does not need it.
	{Name: ipc.Locks, Has: func(r config.Roles) bool { return r.Host },
		Sections: ipc.SectionMembers | ipc.SectionLockspaces, RequestsAtShutdown: true},
}

// Of returns the kinds of workers that a node with the given roles runs.
func Of(r config.Roles) (out []Kind) {
	for _, k := range Kinds {
		if k.Has(r) {
			out = append(out, k)
		}
	}
	return out
}

// startsAService reports whether a service is starting on this node, for example a database that
// is recovering from a crash.
func startsAService(runDir string) bool {
	boot, _ := env.BootID()                               // without it, no service is known
	all, _ := statefile.Read(statefile.Dir(runDir), boot) // the worker reports a file that it cannot read
	for _, l := range all {
		if l.Phase == service.Starting {
			return true
		}
	}
	return false
}
