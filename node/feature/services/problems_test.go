package services

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

// Status reports each service that should be running but is not, together with a remedy. It omits
// services that an operator stopped and services that are starting.
func TestStatusNamesServicesThatDoNotRun(t *testing.T) {
	t.Parallel()
	now := time.Unix(1e9, 0)
	nodes := []plan.Node{{Name: "n1", Incarnation: 1, Member: true, Up: true}, {Name: "n2", Incarnation: 1}}
	on := func(node string, p service.Phase) *service.Owner {
		return &service.Owner{Node: node, Incarnation: 1, Phase: p, Seq: 1}
	}
	only := service.Domain{Nodes: map[string]int{"n2": 1}, Restricted: true}
	for _, c := range []struct {
		name string
		s    service.Service
		want string // severity, code, cause and command; "" if nothing is reported
	}{
		{"it runs", service.Service{Owner: on("n1", service.Started)}, ""},
		{"it starts", service.Service{}, ""},
		{"a person stopped it", service.Service{Disabled: true}, ""},
		{"it was given up", service.Service{Spec: service.Spec{Recovery: service.Disable}, Disabled: true,
			Failures: []service.Failure{{Node: "n1", During: service.Started, Why: "no"}}},
			"faulted service.disabled-by-policy; it is disabled; last failure: n1: no; clusteradm service start a"},
		{"its node is lost", service.Service{Owner: on("n2", service.Started)},
			"faulted service.awaiting-fence; n2 was running the service and has not been fenced yet; clusteradm fence list"},
		{"its health check has failed", service.Service{Owner: on("n1", service.Failed),
			Failures: []service.Failure{{Node: "n1", During: service.Started, At: now, Why: "no"}}},
			"faulted service.failed; it has failed on n1; last failure: n1: no; clusteradm service show a"},
		{"no node may take it", service.Service{Spec: service.Spec{Domain: only}},
			"faulted service.blocked; n2 is down; clusteradm node list"},
		{"it cannot move", service.Service{Owner: on("n1", service.Started), To: "n2"},
			"degraded service.blocked; it cannot move to n2 as requested: n2 is down; "},
	} {
		c.s.Name = "a"
		st := &service.State{Services: map[string]*service.Service{"a": &c.s}}
		var got []string
		for _, p := range problemsOf(plan.Cluster{Nodes: nodes, Services: st, Now: now}, api.ServiceLock{}) {
			got = append(got, string(p.Severity)+" "+string(p.Code)+"; "+p.Cause+"; "+p.Command)
			if p.Kind != "service" || p.Name != "a" || p.Action == "" {
				t.Errorf("%s: %+v", c.name, p)
			}
		}
		if s := strings.Join(got, " | "); s != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, s, c.want)
		}
	}

	st := &service.State{Services: map[string]*service.Service{"a": {Spec: service.Spec{Name: "a"}, Disabled: true}},
		Standby: map[string]bool{"n1": true}}
	ps := problemsOf(plan.Cluster{Nodes: nodes, Services: st, Now: now}, api.ServiceLock{Locked: true, By: "root@n1", Since: now})
	if len(ps) != 1 || ps[0].Code != api.ProblemClusterServicesLocked || ps[0].Command != "clusteradm service unlock" ||
		!strings.Contains(ps[0].Cause, "root@n1") {
		t.Errorf("the lock is a problem, and the standby is not: %+v", ps)
	}
}

func TestStatusNamesAnEvacuatedNode(t *testing.T) {
	t.Parallel()
	c := plan.Cluster{
		Nodes:    []plan.Node{{Name: "n1", Leaving: true}, {Name: "n2", Leaving: true}, {Name: "n3"}},
		Site:     plan.Site{Up: map[string]bool{"n1": true, "n3": true}}, // n2 has finished its shutdown
		Services: &service.State{Services: map[string]*service.Service{"a": {Spec: service.Spec{Name: "a"}, Disabled: true}}},
	}
	if ps := problemsOf(c, api.ServiceLock{}); len(ps) != 1 || ps[0].Code != api.ProblemNodeEvacuated || ps[0].Name != "n1" ||
		ps[0].Command != "clusteradm service evacuate --off, on n1" {
		t.Errorf("problems: %+v", ps)
	}
}

// Each warning has its own code and names its service, whether it follows from the configuration or
// from the report of a node.
func TestWarningCodes(t *testing.T) {
	t.Parallel()
	first, second := database(), database() // both use the same address and volume
	second.Name = "db2"
	first.Resources[0].Params["innodb-flush-log-at-trx-commit"] = "2"
	st := &service.State{Services: map[string]*service.Service{"db": {Spec: first}, "db2": {Spec: second},
		"mail": {Spec: service.Spec{Name: "mail"}}, "web": {Spec: service.Spec{Name: "web"}}}}
	report, err := json.Marshal(nodeReport{Strays: map[string]string{"web": "script:init"},
		ServiceWarnings: ipc.ServiceWarnings{Warnings: map[string]string{"mail": "one disk is left"}}})
	if err != nil {
		t.Fatal(err)
	}
	s := &services{}
	s.Table = lease.NewTable(detect.Config{TTL: time.Hour}, env.Real{})
	s.Table.RecordRenewal(lease.Renewal{Node: "n1", Incarnation: 1, Reports: ipc.FeatureReports{reportKey: report}}, 1, nil)

	var got []string
	for _, p := range warningProblems(st, s.warnings(plan.Cluster{Services: st,
		Nodes: []plan.Node{{Name: "n1", Up: true}}, Site: plan.Site{Up: map[string]bool{"n1": true}}})) {
		got = append(got, p.Kind+" "+p.Name+": "+string(p.Code))
	}
	want := []string{"service db: service.unsafe-option", "service db2: service.resource-conflict",
		"service mail: service.degraded", "service web: service.unmanaged"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestEveryWaitHasACodeAndAnAction(t *testing.T) {
	t.Parallel()
	seen := map[api.ProblemCode]bool{"": true}
	for _, wait := range []plan.For{plan.ForFence, plan.ForPerson, plan.ForStart, plan.ForThaw, plan.ForUnlock,
		plan.ForOther, plan.ForNode, plan.ForVolume} {
		r := remedies[wait]
		if seen[r.code] || r.action == "" {
			t.Errorf("%s: the code is missing or repeated, or the action is missing: %+v", wait, r)
		}
		seen[r.code] = true
	}
}

func TestAdviceDoesNotWaitForAFenceThatIsComplete(t *testing.T) {
	t.Parallel()
	db := &service.Service{Spec: service.Spec{Name: "db"},
		Owner: &service.Owner{Node: "n2", Incarnation: 1, Phase: service.Started, Fenced: true}}
	ps := problemsOf(plan.Cluster{Services: &service.State{Services: map[string]*service.Service{"db": db}}}, api.ServiceLock{})
	if len(ps) != 1 || !strings.HasPrefix(ps[0].Action, "wait until the lease") ||
		!strings.Contains(ps[0].Action, "fence_manual n2") {
		t.Errorf("problems: %+v", ps)
	}
}
