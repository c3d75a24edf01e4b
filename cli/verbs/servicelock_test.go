package verbs

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/api"
)

// The requests of "service lock" and "service release" name the operator.
func TestServiceCommandsRecordOperator(t *testing.T) {
	t.Parallel()
	f := newFake(t, sample())
	for _, args := range [][]string{{"service", "lock"},
		{"service", "release", "db", "--confirm", "n1", "--reason", "I looked"}} {
		if r := f.run(t, "", args...); r.code != 0 {
			t.Fatalf("%v: %+v", args, r)
		}
	}
	r := f.requests()
	if len(r) != 2 || r[0].Body["locked"] != true || r[0].Body["by"] != operator(noEnv) ||
		r[1].Body["confirm"] != "n1" || r[1].Body["operator"] != operator(noEnv) || r[1].Body["reason"] != "I looked" {
		t.Errorf("%+v", r)
	}
}

func noEnv(string) string { return "" }

// listing returns a handler that responds with the current items.
func listing[T any](items func() []T) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(listOf(items()...)) }
}

// "node standby" waits until the node has handed over every service that can move, and lists the
// services that remain.
func TestStandbyNamesWhatStays(t *testing.T) {
	t.Parallel()
	answers := sample()
	moves := api.Service{Name: "db", State: api.ServiceStarted, Node: "n2"}
	stays := api.Service{Name: "web", State: api.ServiceStarted, Node: "n2", For: api.ForNode, Why: "n1 is down"}
	var asked atomic.Int32
	answers["GET /v1/services"] = listing(func() []api.Service {
		s := moves
		if asked.Add(1) > 2 {
			s.Node = "n3"
		}
		return []api.Service{s, stays}
	})
	r := newFake(t, answers).run(t, "", "node", "standby", "n2")
	if n := asked.Load(); r.code != 0 || n != 3 || !strings.Contains(r.err,
		"service web remains on the node: n1 is down") || strings.Contains(r.err, "service db") {
		t.Errorf("asked %d times: %+v", n, r)
	}
}

// A systemd unit is run by Blockhouse's own OCF agent.
func TestServiceOfAUnit(t *testing.T) {
	t.Parallel()
	answers := sample()
	web := api.Service{Name: "web", State: api.ServiceStarted, Node: "n2"}
	answers["POST /v1/services"], answers["GET /v1/services/web"] = web, web
	f := newFake(t, answers)
	if r := f.run(t, "", "service", "add", "web", "--systemd", "apache2"); r.code != 0 {
		t.Fatalf("%+v", r)
	}
	want := []any{map[string]any{"type": "ocf:blockhouse:systemd", "name": "apache2",
		"params": map[string]any{"unit": "apache2"}}}
	if diff := cmp.Diff(want, f.requests()[0].Body["resources"]); diff != "" {
		t.Error(diff)
	}
}

// "node standby" reports that a frozen service stays because it is frozen.
func TestStandbyOfAFrozenService(t *testing.T) {
	t.Parallel()
	answers := sample()
	answers["GET /v1/services"] = listOf(api.Service{Name: "web", State: api.ServiceStarted, Node: "n2", Frozen: true})
	r := newFake(t, answers).run(t, "", "node", "standby", "n2")
	if r.code != 0 || !strings.Contains(r.err,
		"service web remains on the node: it is frozen; to let it move, run clusteradm service freeze --off web") {
		t.Errorf("%+v", r)
	}
}
