package services

import (
	"errors"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

// runningOnN1 returns a cluster of three nodes in which n1 runs the service db.
func runningOnN1() (plan.Cluster, *service.Service) {
	db := &service.Service{Spec: service.Spec{Name: "db"}, Version: 1, Owner: &service.Owner{Node: "n1", Phase: service.Started}}
	return plan.Cluster{Nodes: []plan.Node{{Name: "n1", Up: true}, {Name: "n2", Up: true}, {Name: "n3", Up: true}},
		Services: &service.State{Services: map[string]*service.Service{"db": db}}, Now: time.Unix(1e9, 0)}, db
}

func TestAStandbyChecksRegularlyButNotDuringAStart(t *testing.T) {
	t.Parallel()
	c, db := runningOnN1()
	var r readiness
	at := func(d time.Duration) env.Boot { return env.Boot(0).Add(time.Hour + d) }
	due := func(when string, d time.Duration, want bool) {
		t.Helper()
		if got := r.nextDue(c.Services, "n2", at(d)) != nil; got != want {
			t.Errorf("%s: a check is due: %v", when, got)
		}
	}
	due("at first", 0, true)
	r.record(db, nil, at(0))
	due("soon after a success", unreadyInterval, false)
	due("long after a success", readyInterval, true)
	r.record(db, errors.New("no"), at(0))
	due("soon after a problem", unreadyInterval, true)
	if len(r.report(at(time.Second))) != 1 || len(r.report(at(readinessLife))) != 0 {
		t.Error("a problem must be reported until it is outdated")
	}
	db.Version++
	if due("after an edit", 0, true); len(r.report(at(0))) != 0 {
		t.Error("the result for the old definition is still reported")
	}
	c.Services.Services["web"] = &service.Service{Spec: service.Spec{Name: "web"},
		Owner: &service.Owner{Node: "n2", Phase: service.Starting}}
	due("while another service starts on the node", 0, false)
}

func TestStatusReportsUnreadyStandbys(t *testing.T) {
	t.Parallel()
	c, _ := runningOnN1()
	for _, step := range []struct {
		node     string
		version  uint64
		code     api.ProblemCode
		severity api.Health
	}{
		{"n1", 1, "", ""}, // the owner's report is from before its start
		{"n2", 0, "", ""},
		{"n2", 1, api.ProblemServiceStandbyNotReady, api.HealthOK},
		{"n3", 1, api.ProblemServiceNoFailover, api.HealthDegraded},
	} {
		addReport(&c, step.node, &nodeReport{Unready: map[string]unready{"db": {step.version, "no"}}})
		got := append(warningProblems(c.Services, warningsOf(c)), api.Problem{})
		if len(got) > 2 || got[0].Code != step.code || got[0].Severity != step.severity {
			t.Errorf("after %+v: %+v", step, got)
		}
	}
}

func TestAFailureIsRecheckedAfterItsVolumeHasReturned(t *testing.T) {
	t.Parallel()
	c, db := runningOnN1()
	db.Owner.Phase, db.Owner.Since = service.Failed, c.Now
	c.VolumesBelow = map[string][]string{"db": {"id"}}
	c.Site = plan.Site{Up: map[string]bool{"n3": true}, Volumes: []plan.Volume{{UUID: "id", InSync: []string{"n3"}}}}
	var r rechecks
	var now env.Boot
	expect := func(when string, term uint64, passed time.Duration, want bool) {
		t.Helper()
		now, c.Now = now.Add(passed), c.Now.Add(passed)
		if r.observe(term, now, c, func(*service.Service) int { return 0 }); r.current(now)["db"] != want {
			t.Errorf("%s: want %v", when, want)
		}
	}
	expect("a new failure", 1, 0, false)
	c.Site.Up["n3"] = false
	expect("the volume is down", 1, time.Hour, true)
	c.Site.Up["n3"] = true
	expect("the volume has returned", 1, time.Second, true)
	expect("the time for new checks is over", 1, recheckTime, false)
	expect("a new leader finds an old failure", 2, 0, true)
}

func TestOnlyANewFailureCountsAfterAVolumeHasReturned(t *testing.T) {
	t.Parallel()
	type step struct {
		passed   time.Duration
		failures int
	}
	// The leader must act at the last step, and not before.
	for name, steps := range map[string][]step{
		"slow attempts":     {{recheckTime, 5}, {time.Minute, 5}, {time.Second, 6}, {time.Minute, 6}, {time.Second, 7}},
		"a new worker":      {{recheckTime, 5}, {time.Second, 0}, {time.Second, 1}, {time.Second, 3}},
		"no further result": {{recheckTime, 5}, {confirmTime, 5}},
		"no attempts":       {{time.Second, 0}, {recheckTime, 0}},
	} {
		for _, phase := range []service.Phase{service.Failed, service.Stuck} {
			c, db := runningOnN1()
			db.Owner.Phase, c.Nodes[0].Member, c.Nodes[0].Power = phase, true, true
			c.VolumesBelow = map[string][]string{"db": {"id"}}
			c.Site = plan.Site{Up: map[string]bool{"n2": true},
				Volumes: []plan.Volume{{UUID: "id", InSync: []string{"n2", "n3"}, MinInSync: 2}}}
			var r rechecks
			var now env.Boot
			r.observe(0, now, c, nil)
			c.Site.Up["n3"] = true
			for i, s := range steps {
				now = now.Add(s.passed)
				r.observe(0, now, c, func(*service.Service) int { return s.failures })
				c.Rechecking = r.current(now)
				if got := plan.Next(c).Steps; (len(got) > 0) != (i == len(steps)-1) {
					t.Errorf("%s, %s, step %d: the leader plans %v", name, phase, i, got)
				}
			}
		}
	}
}
