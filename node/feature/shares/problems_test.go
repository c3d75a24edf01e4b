package shares

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/nashost"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func runningOffice() *service.Service {
	return &service.Service{Owner: &service.Owner{Node: "n1", Phase: service.Started}, Spec: service.Spec{Name: "office",
		Resources: []service.Resource{{Type: service.TypeNAS, Name: "nas",
			Params: map[string]string{"directory": "/srv", "address": "192.0.2.60/24"}}}}}
}

func TestFindingsNameOnlyWhatTheyAffect(t *testing.T) {
	x := runningOffice()
	st := &service.State{Services: map[string]*service.Service{"office": x}}
	st.Sharing.Shares = map[string]nasconf.Share{
		"tiny":   {Name: "tiny", Service: "office", SMB: true, Quota: 2 << 20},
		"broken": {Name: "broken", Service: "office", SMB: true},
	}
	if r := reportOf(statuses{"office": {}}); len(r) > 0 {
		t.Errorf("a healthy server reports %+v", r)
	}
	servers := statuses{"office": {Full: []string{"tiny", "removed"}, Failures: map[string]string{"broken": "refused"},
		Undecryptable: []string{"alice"},
		ReadOnly:      &nashost.ReadOnly{Clients: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, Token: "abc"}}}
	want := map[api.ProblemCode]string{api.ProblemShareFull: "share tiny", api.ProblemServiceSharesUnhealthy: ": broken on n1, refused",
		api.ProblemServiceSharePassword: "alice", api.ProblemServiceSMBReadOnly: "192.0.2.1"}
	problems := problemsOf(st, x, reportOf(servers)["office"])
	for _, p := range problems {
		if text, ok := want[p.Code]; !ok || len(problems) != len(want) || !strings.Contains(p.What+" "+p.Cause, text) {
			t.Errorf("%+v is one of %d problems, and must have %q", p, len(problems), text)
		}
	}
	shares := describeAll(st, servers)
	if len(problems) == 0 || shares[0].State != api.ShareUnhealthy || shares[1].State != api.ShareOnline ||
		!strings.Contains(shares[1].Why, "nas:accept_restore=abc") {
		t.Errorf("the problems are %+v, and the shares are %+v", problems, shares)
	}
}

func TestOnlyTheOwnerRecordsAServer(t *testing.T) {
	all := map[string]lastServer{"192.0.2.7": {LastServer: nashost.LastServer{Complete: true}},
		"192.0.2.8": {LastServer: nashost.LastServer{Generation: "crashed"}}}
	services := []*service.Service{runningOffice()}
	for _, c := range [][2]string{{"n2", "192.0.2.60"}, {"n1", "192.0.2.8"}} {
		if putLastServer(&all, services, new(storage.State), c[0], ipc.LastServerBody{Address: c[1]}) == nil {
			t.Errorf("%s may record %s", c[0], c[1])
		}
	}
	err := putLastServer(&all, services, new(storage.State), "n1",
		ipc.LastServerBody{Address: "192.0.2.60", Server: nashost.LastServer{Complete: true}})
	if got := fmt.Sprint(slices.Sorted(maps.Keys(all))); err != nil || got != "[192.0.2.60 192.0.2.8]" {
		t.Errorf("the recorded addresses are %s: %v", got, err)
	}
}

func TestAForcedQuorumOutdatesTheLastServer(t *testing.T) {
	const address = "192.0.2.60"
	x, v := runningOffice(), new(storage.Volume)
	x.Resources = append(x.Resources, service.Resource{Type: "fs", Name: "fs", Params: map[string]string{"volume": "id", "directory": "/srv"}})
	services, volumes := []*service.Service{x}, &storage.State{Volumes: map[string]*storage.Volume{"id": v}}
	var all map[string]lastServer
	for i, step := range []struct {
		lineage            string
		recorded, outdated bool
	}{{"first", true, false}, {core.RollbackLineage(7), false, true}, {core.RollbackLineage(7), true, false},
		{core.RollbackLineage(9), false, true}} {
		v.Config.Lineage = step.lineage
		if step.recorded {
			report := ipc.LastServerBody{Address: address, Server: nashost.LastServer{Generation: "g"}}
			if err := putLastServer(&all, services, volumes, "n1", report); err != nil {
				t.Fatal(err)
			}
		}
		if got := afterForcedQuorum(all, services, volumes)[address]; (got.Generation != "g") != step.outdated {
			t.Errorf("step %d: the last server is %+v", i, got)
		}
	}
}
