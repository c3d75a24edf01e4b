package machines_test

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// revertRig is a cluster in which n2 owns the service db.
type revertRig struct{ *log }

func (r revertRig) report(phase service.Phase, f *service.Failure, applied uint64) {
	r.apply(service.Report{Name: "db", Seq: r.service("db").Seq, Node: "n2", Incarnation: 1, Phase: phase, Failure: f,
		Now: epochStart, Applied: applied})
}

func (r revertRig) define(request string, spec service.Spec) {
	must[service.Service](r.log, service.Define{Request: request, Spec: spec, Version: r.service("db").Version,
		Live: true, Revertible: true})
}

// restart stops the whole service without a failure, and places it again.
func (r revertRig) restart() {
	r.report(service.Stopped, nil, 0)
	must[service.Service](r.log, service.Place{Name: "db", Seq: r.service("db").Seq, Node: "n2", Incarnation: 1, Now: epochStart})
}

func TestAnEditThatDoesNotStartIsReverted(t *testing.T) {
	t.Parallel()
	edited := mounting("/dev/sdb")
	edited.Priority = 1
	later := edited
	later.Priority = 2
	for name, c := range map[string]struct {
		between  func(revertRig)
		reverted bool
		priority int
	}{
		"at once":                     {func(revertRig) {}, true, 0},
		"after a complete restart":    {revertRig.restart, true, 0},
		"after a late report":         {func(r revertRig) { r.report(service.Started, nil, 0) }, true, 0},
		"after an edit of the policy": {func(r revertRig) { r.define("later", later) }, true, 2},
		"after it was applied":        {func(r revertRig) { r.report(service.Started, nil, r.service("db").Version) }, false, 1},
		"after it has started once":   {func(r revertRig) { r.restart(); r.report(service.Started, nil, 0) }, false, 1},
		"after a stop by an operator": {func(r revertRig) { r.apply(service.Wish{Name: "db", Disabled: new(true)}) }, false, 1},
	} {
		r := revertRig{owned(t)}
		r.report(service.Started, nil, 0)
		r.define("edit", edited)
		c.between(r)
		r.report(service.Stopped, &service.Failure{During: service.Starting, Why: "no"}, 0)
		s := r.service("db")
		if service.SameResources(s.Resources, newService("db").Resources) != c.reverted || (s.Reverted != nil) != c.reverted ||
			(len(s.Failures) == 0) != c.reverted || (s.To == "n2") != c.reverted || s.Priority != c.priority || s.Fallback != nil {
			t.Errorf("a start that fails %s: %+v", name, s)
		}
	}
}

// The definition of a service that has not started is not known to work.
func TestAnEditOfAStartingServiceStays(t *testing.T) {
	t.Parallel()
	r := revertRig{owned(t)}
	r.define("edit", mounting("/dev/sdb"))
	r.report(service.Stopped, &service.Failure{During: service.Starting, Why: "no"}, 0)
	if s := r.service("db"); s.Reverted != nil || len(s.Failures) != 1 {
		t.Errorf("%+v", s)
	}
}

func TestARevertRestoresNoConstraintOnARemovedService(t *testing.T) {
	t.Parallel()
	r, dependent := revertRig{owned(t)}, newService("db")
	dependent.Depend = "other"
	must[service.Service](r.log, service.Define{Request: "o", Spec: newService("other")})
	r.define("depend", dependent)
	r.report(service.Started, nil, 0)
	r.define("edit", mounting("/dev/sdb"))
	r.apply(service.Remove{Name: "other"})
	r.report(service.Stopped, &service.Failure{During: service.Starting, Why: "no"}, 0)
	if s := r.service("db"); s.Depend != "" || !service.SameResources(s.Resources, dependent.Resources) {
		t.Errorf("%+v", s)
	}
}

func TestARevertibleEditWaitsForTheFourthFormat(t *testing.T) {
	t.Parallel()
	l := bootstrapped(t)
	e, err := fsm.Encode(service.Define{Request: "d", Spec: newService("db"), Revertible: true})
	if err != nil {
		t.Fatal(err)
	}
	if old, current := l.c.Check(e, 3, 4), l.c.Check(e, 4, 4); old == nil || current != nil {
		t.Errorf("in format 3: %v; in format 4: %v", old, current)
	}
}
