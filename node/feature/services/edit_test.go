package services

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/plan"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

func database() service.Spec {
	return service.Spec{Name: "db", Resources: []service.Resource{
		{Type: "mariadb", Name: "sql", Params: map[string]string{"bind-address": "192.0.2.50"}},
		{Type: "ip", Name: "ip", Params: map[string]string{"address": "192.0.2.50/24"}},
		{Type: "fs", Name: "fs", Params: map[string]string{"volume": "db"}},
	}}
}

func TestEditsOfResources(t *testing.T) {
	t.Parallel()
	second := api.ServiceResource{Type: "ip", Name: "b", Params: map[string]string{"address": "192.0.2.51"}}
	for _, c := range []struct {
		q    api.ServiceEdit
		want string // the resources that restart and the options of the server, or the error
	}{
		{api.ServiceEdit{Timeouts: []api.ServiceTimeout{{Action: "stop", Limit: time.Hour}}}, " map[bind-address:192.0.2.50]"},
		{api.ServiceEdit{Params: []api.ServiceParam{{Resource: "mariadb:sql", Key: "max_connections", Value: new("9")}}},
			"mariadb:sql map[bind-address:192.0.2.50 max-connections:9]"},
		{api.ServiceEdit{Params: []api.ServiceParam{{Resource: "sql", Key: "skip-log-bin", Value: new("")},
			{Resource: "sql", Key: "log_bin", Value: new("")}}}, "mariadb:sql map[bind-address:192.0.2.50 log-bin:]"},
		{api.ServiceEdit{Params: []api.ServiceParam{{Resource: "sql", Key: "skip-log-bin", Value: new("")},
			{Resource: "sql", Key: "log_bin", Value: new("")}, {Resource: "sql", Key: "skip-log-bin"}}},
			"mariadb:sql map[bind-address:192.0.2.50 log-bin:]"},
		{api.ServiceEdit{Add: []api.ServiceResource{second}}, "ip:b, mariadb:sql map[bind-address:192.0.2.50,192.0.2.51]"},
		{api.ServiceEdit{Remove: []string{"ip"}}, "mariadb:sql map[]"},
		{api.ServiceEdit{Order: []string{"fs", "sql", "ip"}}, "mariadb:sql, ip:ip map[bind-address:192.0.2.50]"},
		{api.ServiceEdit{Order: []string{"fs", "sql"}}, "the order must name each resource once, but ip is missing"},
		{api.ServiceEdit{Remove: []string{"x"}}, `resource "x" not found: the service has fs, ip, sql`},
		{api.ServiceEdit{Params: []api.ServiceParam{{Resource: "fs", Key: "options"}}}, `resource fs has no parameter "options"`},
	} {
		before := database()
		after, err := edited(before, &c.q)
		got := fmt.Sprint(err)
		list := resources(resource.Flat(&after))
		if err == nil {
			_, restarts := resource.Changed(&before, &after)
			i, _ := list.find("sql")
			got = fmt.Sprint(resource.Text(restarts), " ", list[i].Params)
		}
		if got != c.want {
			t.Errorf("%+v:\n got %s\nwant %s", c.q, got, c.want)
		}
		if !service.SameResources(before.Resources, database().Resources) {
			t.Errorf("%+v has modified the stored configuration", c.q)
		}
	}
}

// The nodes may know one disk under different names, and no node need know both.
func TestReportsOfDifferentNodesAreCompared(t *testing.T) {
	t.Parallel()
	err := firstPreflightError("new", map[string]preflightReport{
		"n1": {Disks: map[string][]resource.DiskUse{"old": {{Device: "/dev/sdb", ID: "naa.1"}}}},
		"n2": {Disks: map[string][]resource.DiskUse{"new": {{Device: "/dev/sdc1", ID: "naa.1#1"}}}},
	})
	if e := api.AsError(err); err == nil || e.Code != api.CodeRefused ||
		!strings.Contains(e.Message, "service old already uses the disk /dev/sdc1") {
		t.Errorf("got %v", err)
	}
}

func TestAServiceWhoseStandbysWereRemoved(t *testing.T) {
	t.Parallel()
	for allowed, want := range map[string]bool{"": false, "n1": false, "n1 n2 gone": false, "n1 gone": true} {
		s := &service.Service{Spec: service.Spec{Name: "a", Domain: domainOf(strings.Fields(allowed), true, false)},
			Owner: &service.Owner{Node: "n1", Phase: service.Started}}
		got := warningsOf(plan.Cluster{Nodes: []plan.Node{{Name: "n1", Up: true}, {Name: "n2", Up: true}},
			Services: &service.State{Services: map[string]*service.Service{"a": s}}})["a"]
		if (len(got) > 0) != want || want && got[0].code != api.ProblemServiceNoFailover {
			t.Errorf("nodes %q: got %+v", allowed, got)
		}
	}
}

func TestWarningsAboutServicesThatRun(t *testing.T) {
	t.Parallel()
	now := time.Unix(1e9, 0)
	failed := service.Failure{Node: "n1", During: service.Started, At: now, Why: "no"}
	old := service.Failure{Node: "n1", During: service.Started, At: now.Add(-time.Hour)}
	for want, failures := range map[string][]service.Failure{
		"": {old, old, failed},
		"service.flapping: the service has failed 2 times in the last 10 minutes, most recently on n1: no": {failed, failed},
		"service.no-failover: the service cannot fail over to any other node: n2: no":                      {{Node: "n2", During: service.Starting, At: now, Why: "no"}},
	} {
		s := &service.Service{Spec: service.Spec{Name: "a"}, Owner: &service.Owner{Node: "n1", Phase: service.Started},
			Failures: failures}
		got := ""
		for _, w := range warningsOf(plan.Cluster{Now: now, Nodes: []plan.Node{{Name: "n1", Up: true}, {Name: "n2", Up: true}},
			Services: &service.State{Services: map[string]*service.Service{"a": s}}})["a"] {
			got += string(w.code) + ": " + w.text
		}
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
