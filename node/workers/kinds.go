package workers

import (
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/link"
	"github.com/blockhouse-san/blockhouse/service/memory"
)

// Kind is a kind of worker: a process of a node beside its control.
type Kind struct {
	Name link.Kind
	// Has tells whether a node with these roles has one.
	Has func(config.Roles) bool
	// Sections are those parts of the cluster's state that it is given.
	Sections link.Section
	// Needed tells whether a state has work for it; nil: always. It is started when one has.
	Needed func(link.State) bool
	// Mourned: the cluster is told at once when it dies. One kind may be.
	Mourned bool
	// Tells: it has something to tell the log while it ends.
	Tells bool
	// Replaced: nothing stops when its process does, so one of another program makes way for the next.
	Replaced bool
	// Busy reports whether the old worker must stay, because the next one would have to repeat
	// what it is doing. A kind that is Replaced must set it.
	Busy func(runDir string) bool
}

// Kinds are all of them, in the order in which they end: services use the others. A new one is a row
// here, and its program in cmd/clusterd.
var Kinds = []Kind{
	{Name: link.Services, Has: func(r config.Roles) bool { return r.Host },
		Sections: link.SectionServices, Needed: func(s link.State) bool { return len(s.Services) > 0 }, Tells: true,
		Replaced: true, Busy: startsAService},
	{Name: link.Storage, Has: func(r config.Roles) bool { return r.Storage },
		Sections: link.SectionMembers | link.SectionStorage | link.SectionReservations | link.SectionNouns, Mourned: true},
	// Hundreds of volumes are long, and locks have no use for them.
	{Name: link.Locks, Has: func(r config.Roles) bool { return r.Host },
		Sections: link.SectionMembers | link.SectionLockspaces, Tells: true},
}

// Of are the kinds that a node with these roles has.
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
	boot, _ := env.BootID()                         // without it, no service is known
	all, _ := memory.Read(memory.Dir(runDir), boot) // the worker reports a file that it cannot read
	for _, l := range all {
		if l.Phase == service.Starting {
			return true
		}
	}
	return false
}
