package services

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

func TestStatusReportsSlowStartsAndFailovers(t *testing.T) {
	t.Parallel()
	start := time.Unix(1e9, 0)
	on := func(node string, p service.Phase, since time.Duration, stop string) *service.Owner {
		return &service.Owner{Node: node, Incarnation: 1, Phase: p, Seq: 1, Since: start.Add(since * time.Second), Stop: stop}
	}
	type step struct {
		second time.Duration
		owner  *service.Owner
		want   string // severity and cause
	}
	const slow, failedOver = "degraded: it is starting on n1", "faulted: it is starting on n1"
	for name, steps := range map[string][]step{
		"a quick start": {{0, nil, ""}, {1, on("n1", service.Starting, 1, ""), ""}, {60, on("n1", service.Started, 5, ""), ""}},
		"a slow start": {{0, on("n1", service.Starting, 0, ""), ""}, {16, on("n1", service.Starting, 0, ""), slow},
			{17, on("n1", service.Started, 17, ""), ""}},
		"a slow start under a new leader": {{60, on("n1", service.Starting, 0, ""), slow}},
		"a slow move": {{100, on("n1", service.Started, 0, "WHY"), ""},
			{116, on("n1", service.Started, 0, "WHY"), "degraded: it is being stopped on n1: WHY"},
			{117, on("n1", service.Starting, 117, ""), slow}},
		"a failover, then a quick restart": {{0, on("n2", service.Started, 0, ""), ""},
			{1, nil, "faulted: it is about to start on n1"}, {2, on("n1", service.Starting, 2, ""), failedOver},
			{3, on("n1", service.Started, 3, ""), ""}, {60, on("n1", service.Starting, 60, ""), ""}},
		"a failed check": {{0, on("n1", service.Failed, 0, ""), ""}, {1, on("n1", service.Starting, 1, ""), failedOver}},
	} {
		var tracker outages
		for _, s := range steps {
			x := &service.Service{Spec: service.Spec{Name: "db"}, Owner: s.owner}
			c := plan.Cluster{Now: start.Add(s.second * time.Second),
				Services: &service.State{Services: map[string]*service.Service{"db": x}},
				Nodes:    []plan.Node{{Name: "n1", Incarnation: 1, Member: true, Up: true}, {Name: "n2", Incarnation: 1}}}
			now := env.Boot(s.second * time.Second)
			tracker.observe(1, now, c.Services, plan.Next(c))
			var got []string
			for _, p := range tracker.problems(now, c) {
				got = append(got, string(p.Severity)+": "+p.Cause)
			}
			if strings.Join(got, " | ") != s.want {
				t.Errorf("%s, second %d: got %q, want %q", name, s.second, got, s.want)
			}
			x.Disabled = true
			if len(tracker.problems(now, c)) > 0 {
				t.Errorf("%s, second %d: a disabled service is reported", name, s.second)
			}
		}
	}
}
