package paths

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

func TestReportsAServiceThatNoNodeReaches(t *testing.T) {
	t.Parallel()
	const ip = "192.0.2.50"
	isHost := func(node string) bool { return node != "n2" }
	for name, c := range map[string]struct {
		phase   service.Phase
		answers map[string]bool // by node
		want    api.Health
	}{
		"both nodes reach it":   {service.Started, map[string]bool{"n2": true, "n3": true}, ""},
		"one node reaches it":   {service.Started, map[string]bool{"n2": false, "n3": true}, ""},
		"no node reaches it":    {service.Started, map[string]bool{"n2": false, "n3": false}, api.HealthFaulted},
		"the only probe fails":  {service.Started, map[string]bool{"n2": false}, api.HealthDegraded},
		"it has never answered": {service.Started, nil, ""},
		"it is starting":        {service.Starting, map[string]bool{"n2": false, "n3": false}, ""},
	} {
		leases := map[string]lease.Seen{"n1": {Left: time.Second}}
		for node, answered := range c.answers {
			seen := lease.Seen{Left: time.Second}
			seen.Reports.Add(placement.LinksFeature, placement.LinkReport{Services: map[string]placement.ServiceProbe{ip: {Answered: answered}}})
			leases[node] = seen
		}
		db := &service.Service{Spec: service.Spec{Name: "db"}, Owner: &service.Owner{Node: "n1", Phase: c.phase}}
		found := append(unreachableServices(map[string]*service.Service{ip: db}, leases, isHost), api.Problem{})
		if found[0].Severity != c.want {
			t.Errorf("%s: got %+v, want the severity %q", name, found[0], c.want)
		}
		if moves := found[0].Command == "clusteradm service move db n3"; moves != (c.want == api.HealthFaulted) {
			t.Errorf("%s: the command is %q", name, found[0].Command)
		}
		db.Owner.Seq++
		if found := unreachableServices(map[string]*service.Service{ip: db}, leases, isHost); len(found) > 0 {
			t.Errorf("%s: the probes count for the next owner: %+v", name, found)
		}
	}
}
