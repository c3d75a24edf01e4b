package shares

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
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
	if r := reportOf(statuses{"office": {Files: &nasconf.FileStatus{WholeTree: true}}}); len(r) > 0 {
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

func TestAnAllowListThatDoesNotHoldIsAProblem(t *testing.T) {
	x := runningOffice()
	st := &service.State{Services: map[string]*service.Service{"office": x}}
	st.Sharing.WholeTree, st.Sharing.Shares = true, map[string]nasconf.Share{
		"hr":   {Name: "hr", Service: "office", NFS: []nasconf.Export{{}}, Allow: []nasconf.Grant{{Name: "@hr"}}},
		"open": {Name: "open", Service: "office", NFS: []nasconf.Export{{}}},
	}
	for files, want := range map[*nasconf.FileStatus]string{
		nil:               "clusteradm service restart office",
		{WholeTree: true}: "",
		{WholeTree: true, Unconverted: []string{"hr"}}: "clusteradm share edit hr --convert",
		{WholeTree: true, Unenforced: []string{"hr"}}:  "clusteradm share show hr",
	} {
		problems := problemsOf(st, x, reportOf(statuses{"office": {Files: files, Shares: map[string]int64{"hr": 0}}})["office"])
		if got := strings.Join(convert(problems, func(p api.Problem) string { return p.Command }), "; "); got != want {
			t.Errorf("%+v: the advice is %q, want %q", files, got, want)
		}
	}
}

func TestOnlyTheOwnerRecordsAServer(t *testing.T) {
	all := map[string]nashost.LastServer{"192.0.2.7": {Complete: true}, "192.0.2.8": {Generation: "crashed"}}
	services := []*service.Service{runningOffice()}
	for _, c := range [][2]string{{"n2", "192.0.2.60"}, {"n1", "192.0.2.8"}} {
		if putLastServer(&all, services, c[0], ipc.LastServerBody{Address: c[1]}) == nil {
			t.Errorf("%s may record %s", c[0], c[1])
		}
	}
	err := putLastServer(&all, services, "n1",
		ipc.LastServerBody{Address: "192.0.2.60", Server: nashost.LastServer{Complete: true}})
	if got := fmt.Sprint(slices.Sorted(maps.Keys(all))); err != nil || got != "[192.0.2.60 192.0.2.8]" {
		t.Errorf("the recorded addresses are %s: %v", got, err)
	}
}

func TestAShareIsStartingUntilItsServiceHasStarted(t *testing.T) {
	for owner, want := range map[*service.Owner]api.ShareState{
		nil:                                   api.ShareOffline,
		{Node: "n1", Phase: service.Starting}: api.ShareStarting,
		{Node: "n1", Phase: service.Starting, Stop: "moves"}: api.ShareOffline,
		{Node: "n1", Phase: service.Starting, Fenced: true}:  api.ShareOffline,
	} {
		x := runningOffice()
		x.Owner = owner
		st := &service.State{Services: map[string]*service.Service{"office": x}}
		if got := describe(st, nasconf.Share{Name: "hr", Service: "office"}, nil); got.State != want || got.Usage != nil {
			t.Errorf("with the owner %+v, the share is %+v, want the state %s and no usage", owner, got, want)
		}
	}
}
