package verbs

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// A command does not wait for a service that needs action from the operator.
func TestWaitFailsForBlockedService(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		line string
		is   api.Service
		next string
	}{
		{"service add web --script /srv/web", api.Service{State: api.ServiceStopped, For: api.ForUnlock,
			Why: "services are locked", Next: "clusteradm service unlock"},
			"clusteradm service unlock; or clusteradm service remove web"},
		{"service start web", api.Service{State: api.ServiceDisabled, For: api.ForStart,
			Why: "it is disabled; last failure: n1: exit 1", Next: "clusteradm service start web"},
			"clusteradm service start web"},
		{"service restart web", api.Service{State: api.ServiceStopped, For: api.ForNode,
			Why: "n1 is in standby", Next: "clusteradm node standby --off n1"},
			"clusteradm node standby --off n1"},
	} {
		c.is.Name = "web"
		answers := sample()
		answers["POST /v1/services"], answers["POST /v1/services/web"], answers["GET /v1/services/web"] = c.is, c.is, c.is
		r := newFake(t, answers).run(t, "", append(strings.Fields(c.line), "--timeout", "20s")...)
		if r.code != 1 || !strings.Contains(r.err, c.is.Why) || !strings.Contains(r.err, "next: "+c.next) {
			t.Errorf("%s: %+v", c.line, r)
		}
	}
}

// A service that cannot move stays where it is and does not move later. The command reports the
// reason.
func TestImpossibleMove(t *testing.T) {
	t.Parallel()
	before := api.Service{Name: "web", State: api.ServiceStarted, Node: "n1", Run: 4}
	refused, back := before, before
	refused.For, refused.Why = api.ForNode, "it cannot move to n3 as requested: n3 is in standby"
	back.Run, back.Failures = 9, []string{"n3: start of script:web: exit 1"}
	for why, then := range map[string]api.Service{"n3 is in standby": refused, "exit 1": back} {
		answers := sample()
		var asked atomic.Int32
		answers["POST /v1/services/web"] = before
		answers["GET /v1/services/web"] = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			s := before
			if asked.Add(1) > 1 {
				s = then
			}
			_ = json.NewEncoder(w).Encode(s)
		})
		f := newFake(t, answers)
		r := f.run(t, "", "service", "move", "web", "n3", "--timeout", "20s")
		if r.code != 4 || !strings.Contains(r.err, "runs on n1, not on n3") || !strings.Contains(r.err, why) {
			t.Errorf("%s: %+v", why, r)
		}
		if q := f.requests(); q[len(q)-1].Body["to"] != "n1" {
			t.Errorf("it still wants to go to n3: %+v", q)
		}
	}
}

// Every --if flag is sent.
func TestPlanWithSeveralEvents(t *testing.T) {
	t.Parallel()
	f := newFake(t, sample())
	f.run(t, "", "service", "plan", "--if", "n1 down", "--if", "n2 down")
	if q := f.requests(); len(q) != 1 || !strings.HasSuffix(q[0].Line, "?if=n1+down%2Cn2+down") {
		t.Errorf("%+v", q)
	}
}

// The error mentions only once that the service is disabled.
func TestDisabledIsReportedOnce(t *testing.T) {
	t.Parallel()
	answers := sample()
	s := api.Service{Name: "web", State: api.ServiceDisabled, For: api.ForStart, Why: "it is disabled"}
	answers["POST /v1/services/web"], answers["GET /v1/services/web"] = s, s
	if r := newFake(t, answers).run(t, "", "service", "start", "web"); strings.Count(r.err, "is disabled") != 1 {
		t.Errorf("%+v", r)
	}
}
