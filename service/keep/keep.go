// Package keep decides what a node does about the services that the log has placed on it, and
// what it tells the log of them. It compares what the log says with what the node remembers,
// so that words which are lost, late or repeated change nothing.
//
// It is pure. The worker for services (node/services) does what it says, and remembers.
package keep

import (
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// View is what a node knows of the cluster.
type View struct {
	Node        string
	Incarnation uint64 // 0: it is no member
	Leased      bool
	Leaves      bool // the node's part in the cluster ends: nothing starts, and what runs stops
	Services    map[string]*service.Service
}

// Local is what a node remembers of a service. It outlives the worker, and goes with the
// processes: when the machine is booted there is none.
//
// It says Starting before anything is started, and Stopped when nothing is left.
type Local struct {
	Seq         uint64           `json:"seq"` // of the last ownership that began here
	Incarnation uint64           `json:"incarnation"`
	Spec        service.Spec     `json:"spec"` // it is stopped as it was started
	Phase       service.Phase    `json:"phase"`
	Failure     *service.Failure `json:"failure,omitempty"` // that led to the phase
}

// Lives tells whether something of the service may be on the node.
func (l *Local) Lives() bool { return l != nil && l.Phase != service.Stopped }

// Started is l when its start has succeeded.
func (l Local) Started() *Local { return l.now(service.Started, nil) }

// Ended is l when nothing is left of it. f is the failure of its start, nil after a stop.
func (l Local) Ended(f *service.Failure) *Local { return l.now(service.Stopped, f) }

// Left is l when not all of it could be ended.
func (l Local) Left(f *service.Failure) *Local { return l.now(service.Stuck, f) }

// Unwell is l when a check of what has started says so.
func (l Local) Unwell(f *service.Failure) *Local { return l.now(service.Failed, f) }

// Reloading returns l when the changed resources have stopped and those of spec are about to start.
func (l Local) Reloading(spec *service.Spec) *Local {
	l.Spec = *spec
	return l.now(service.Starting, nil)
}

func (l Local) now(p service.Phase, f *service.Failure) *Local {
	l.Phase, l.Failure = p, f
	return &l
}

// Do is what a node does about a service.
type Do string

// What a node does.
const (
	Nothing Do = ""
	Start   Do = "start"  // also of what a former worker was starting
	Stop    Do = "stop"   // in order
	Kill    Do = "kill"   // at once: others may be about to start it
	Reload  Do = "reload" // restart the resources that an edit has changed
)

// Step is what is next with one service.
type Step struct {
	Name string
	Do   Do
	Why  string          // of Stop and Kill
	As   *Local          // of Start: what is to be remembered before it begins
	To   *service.Spec   // of Reload: the new configuration
	Say  *service.Report // to the log, for as long as it is given; Now is missing
}

// Next gives the steps of all services about which there is something to do or to say.
func Next(v View, have map[string]*Local) (out []Step) {
	names := maps.Clone(have)
	if names == nil {
		names = map[string]*Local{}
	}
	for n := range v.Services {
		names[n] = have[n]
	}
	for _, n := range slices.Sorted(maps.Keys(names)) {
		if s := next(v, n, names[n]); s.Do != Nothing || s.Say != nil {
			out = append(out, s)
		}
	}
	return out
}

func next(v View, name string, l *Local) Step {
	out := Step{Name: name}
	var o *service.Owner
	s := v.Services[name]
	if s != nil && s.Owner != nil && s.Owner.Node == v.Node {
		o = s.Owner
	}
	if l.Lives() {
		out.Do, out.Why = living(v, l, o)
	}
	if o == nil || v.Incarnation == 0 {
		return out
	}
	say := func(p service.Phase, f *service.Failure) {
		out.Say = &service.Report{Name: name, Seq: o.Seq, Node: o.Node, Incarnation: o.Incarnation, Phase: p, Failure: f}
	}
	switch ours := l != nil && l.Seq == o.Seq; {
	case ours && l.Phase == service.Stopped && fault.Off(fault.ServiceStartsOnce) && o.Stop == "" && v.Leased:
		out.Do, out.As = Start, begin(o, s)
	case ours && l.Phase != o.Phase && l.Phase != service.Starting:
		say(l.Phase, l.Failure)
	case ours && o.Previous != nil && l.Phase == service.Started && out.Do == Nothing && !s.Frozen:
		if service.SameResources(l.Spec.Resources, s.Resources) {
			say(service.Started, nil)
			out.Say.Applied = s.Version
		} else {
			out.Do, out.To = Reload, &s.Spec
		}
	case ours:
	case l.Lives():
		// What is left of an earlier ownership is in the way of this one, and the log has to know.
		if l.Phase == service.Stuck && o.Phase != service.Stuck {
			say(service.Stuck, l.Failure)
		}
	case o.Stop != "" || o.Incarnation != v.Incarnation || v.Leaves:
		say(service.Stopped, nil) // nothing of it has ever been here, or it went with the former kernel
	case v.Leased:
		out.Do, out.As = Start, begin(o, s)
	}
	return out
}

// Dependents returns the services that require the named service, directly or through others, and
// that still run and can be stopped. They should stop first. A node must not wait for them
// indefinitely, because their own node may be lost.
func Dependents(v View, name string) (out []*service.Service) {
	requiredBy := map[string][]*service.Service{}
	for _, n := range slices.Sorted(maps.Keys(v.Services)) {
		s := v.Services[n]
		if o := s.Owner; o != nil && !o.Fenced && o.Phase != service.Stuck && (!s.Frozen || o.Stop != "") {
			for _, required := range s.Requires() {
				requiredBy[required] = append(requiredBy[required], s)
			}
		}
	}
	seen := map[string]bool{}
	for queue := []string{name}; len(queue) > 0; queue = queue[1:] {
		for _, s := range requiredBy[queue[0]] {
			if !seen[s.Name] {
				seen[s.Name] = true
				out, queue = append(out, s), append(queue, s.Name)
			}
		}
	}
	return out
}

func begin(o *service.Owner, s *service.Service) *Local {
	return &Local{Seq: o.Seq, Incarnation: o.Incarnation, Spec: s.Spec, Phase: service.Starting}
}

// living is what is next with what is on the node. o is nil where the log says that the
// service is another's, or nobody's.
func living(v View, l *Local, o *service.Owner) (Do, string) {
	const leaves = "the node is being stopped"
	switch {
	case v.Leaves && v.Node == "": // it has not been told whose it is
		return Stop, leaves
	case !v.Leased && !fault.Off(fault.ServiceEndsWithLease):
		return Kill, "the node lease is over"
	case !v.Leased:
		return Nothing, ""
	case l.Incarnation != v.Incarnation, o == nil, o.Seq != l.Seq:
		return Kill, "it is not this node's any more"
	case o.Stop != "":
		return Stop, o.Stop
	case v.Leaves:
		return Stop, leaves
	case l.Phase == service.Stuck:
		return Stop, "the last stop has failed"
	case l.Phase == service.Starting:
		return Start, ""
	}
	return Nothing, ""
}
