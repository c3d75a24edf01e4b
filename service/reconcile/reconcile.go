// Package reconcile decides what a node does with the services that are placed on it, and what it
// reports about them to the Raft log. It reconciles the cluster state with the node's local state,
// so lost, late or repeated messages are harmless.
//
// The package is pure. The services worker (node/worker/services) executes the steps and stores the
// local state.
package reconcile

import (
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// View is a node's view of the cluster.
type View struct {
	Node        string
	Incarnation uint64 // 0 if the node is not a member
	Leased      bool
	Leaves      bool // the node is shutting down: nothing starts, and running services stop
	Services    map[string]*service.Service
}

// Local is a node's local state for one service. It survives a restart of the worker. Like the
// service's processes, it does not survive a reboot.
//
// The phase is set to Starting before any resource is started, and to Stopped when nothing of the
// service is left.
type Local struct {
	Seq         uint64           `json:"seq"` // number of the last ownership that was started on this node
	Incarnation uint64           `json:"incarnation"`
	Spec        service.Spec     `json:"spec"` // as started; the stop uses the same configuration
	Phase       service.Phase    `json:"phase"`
	Failure     *service.Failure `json:"failure,omitempty"` // cause of the phase
}

// Lives reports whether any part of the service may still be active on the node.
func (l *Local) Lives() bool { return l != nil && l.Phase != service.Stopped }

// Started returns the state that follows l after a successful start.
func (l Local) Started() *Local { return l.withPhase(service.Started, nil) }

// Ended returns the state that follows l when nothing of the service is left. f is the failure of
// the start, or nil after a normal stop.
func (l Local) Ended(f *service.Failure) *Local { return l.withPhase(service.Stopped, f) }

// Left returns the state that follows l when part of the service could not be stopped.
func (l Local) Left(f *service.Failure) *Local { return l.withPhase(service.Stuck, f) }

// Unwell returns the state that follows l when a check of the running service fails.
func (l Local) Unwell(f *service.Failure) *Local { return l.withPhase(service.Failed, f) }

// Reloading returns the state that follows l when the changed resources have stopped and those of
// spec are about to start.
func (l Local) Reloading(spec *service.Spec) *Local {
	l.Spec = *spec
	return l.withPhase(service.Starting, nil)
}

func (l Local) withPhase(p service.Phase, f *service.Failure) *Local {
	l.Phase, l.Failure = p, f
	return &l
}

// Do is an action that a node takes on a service.
type Do string

// These are the actions of a node.
const (
	Nothing Do = ""
	Start   Do = "start"  // also if a previous worker was starting the service
	Stop    Do = "stop"   // stop gracefully
	Kill    Do = "kill"   // stop immediately; another node may be about to start it
	Reload  Do = "reload" // restart the resources that an edit has changed
)

// Step is the next action and report for one service.
type Step struct {
	Name string
	Do   Do
	Why  string        // for Stop and Kill: the reason
	As   *Local        // for Start: the state to save before starting
	To   *service.Spec // for Reload: the new configuration
	// Say is a report to send to the Raft log for as long as Next returns it. Its Now field is not
	// set.
	Say *service.Report
}

// Next returns a step for each service that needs an action or a report.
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
		out.Do, out.Why = stepForActive(v, l, o)
	}
	if o == nil || v.Incarnation == 0 {
		return out
	}
	say := func(p service.Phase, f *service.Failure) {
		out.Say = &service.Report{Name: name, Seq: o.Seq, Node: o.Node, Incarnation: o.Incarnation, Phase: p, Failure: f}
	}
	switch ours := l != nil && l.Seq == o.Seq; {
	case ours && l.Phase == service.Stopped && mutation.Off(mutation.ServiceStartsOnce) && o.Stop == "" && v.Leased:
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
		// Leftovers of an earlier ownership block this one, and the cluster needs to know that.
		if l.Phase == service.Stuck && o.Phase != service.Stuck {
			say(service.Stuck, l.Failure)
		}
	case o.Stop != "" || o.Incarnation != v.Incarnation || v.Leaves:
		say(service.Stopped, nil) // the service never ran here, or the node has rebooted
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

// stepForActive returns the next action, and its reason, for a service that is active on the node.
// o is nil if the cluster state shows another owner or no owner.
func stepForActive(v View, l *Local, o *service.Owner) (Do, string) {
	const leaves = "the node is shutting down"
	switch {
	case v.Leaves && v.Node == "": // the worker has not received the cluster state yet
		return Stop, leaves
	case !v.Leased && !mutation.Off(mutation.ServiceEndsWithLease):
		return Kill, "the node's lease has expired"
	case !v.Leased:
		return Nothing, ""
	case l.Incarnation != v.Incarnation, o == nil, o.Seq != l.Seq:
		return Kill, "the service is no longer assigned to this node"
	case o.Stop != "":
		return Stop, o.Stop
	case v.Leaves:
		return Stop, leaves
	case l.Phase == service.Stuck:
		return Stop, "the previous stop failed"
	case l.Phase == service.Starting:
		return Start, ""
	}
	return Nothing, ""
}
