package cman

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// fakeGroups simulates services that apply each request immediately, if they can. It is guarded by
// the lock of fake.
type fakeGroups struct {
	all    []api.Service
	locked bool
	asked  []api.ServiceChange
}

func someGroups() *fakeGroups {
	since := now.Add(-time.Hour)
	script := []api.ServiceResource{{Type: "script", Name: "s"}}
	return &fakeGroups{all: []api.Service{
		{Name: "web", State: api.ServiceStarted, Node: "n3", Last: "n2", Resources: script, Run: 7, Since: since},
		{Name: "mysql", State: api.ServiceStarted, Node: "n2", Frozen: true, Resources: script, Run: 5, Since: since},
		{Name: "old", State: api.ServiceDisabled, Last: "n2", Resources: script, Run: 4, For: api.ForStart,
			Why: "it is disabled"},
		{Name: "never", State: api.ServiceStopped, Resources: script, For: api.ForNode, Why: "n1 is down"},
		{Name: "lost", State: api.ServiceLost, Node: "n1", Resources: script, For: api.ForFence,
			Why: "n1 is not fenced yet", Failures: []string{"n2: no"}},
		{Name: "stuck", State: api.ServiceStuck, Node: "n2", Resources: script, For: api.ForPerson, Why: "n2 could not stop it"},
		{Name: "guest", State: api.ServiceStarted, Node: "n10",
			Resources: []api.ServiceResource{{Type: "ocf:heartbeat:VirtualDomain", Name: "guest"}}},
	}}
}

func (g *fakeGroups) answer(r *http.Request) any {
	if r.URL.Path == api.PathServiceLock {
		if r.Method == http.MethodPost {
			var q api.ServiceLock
			_ = json.NewDecoder(r.Body).Decode(&q)
			g.locked = q.Locked
		}
		return api.ServiceLock{APIVersion: api.Version, Locked: g.locked}
	}
	if r.URL.Path == api.PathServicePlan {
		return api.List[api.ServicePlan]{Items: []api.ServicePlan{{Service: "web", Now: "n3", Then: "n2"},
			{Service: "guest", Now: "n10", Then: "n10"}}}
	}
	name, ok := strings.CutPrefix(r.URL.Path, api.PathServices+"/")
	i := slices.IndexFunc(g.all, func(s api.Service) bool { return s.Name == name })
	if !ok || i < 0 {
		return nil
	}
	s := &g.all[i]
	if r.Method != http.MethodPost {
		return *s
	}
	var q api.ServiceChange
	_ = json.NewDecoder(r.Body).Decode(&q)
	g.asked = append(g.asked, q)
	starts := q.To != "" || q.Restart || q.Disabled != nil && !*q.Disabled
	switch {
	case q.Frozen != nil:
		s.Frozen = *q.Frozen
	case g.locked && starts:
		return api.Errorf(api.CodeRefused, "clusteradm service unlock", "services are locked")
	case s.For == api.ForPerson && starts, s.For == api.ForNode && s.Node == "" && q.To != "" && q.Disabled == nil:
		return api.Errorf(api.CodeRefused, "", "%s", s.Why)
	case s.For == api.ForNode || s.For == api.ForFence || s.For == api.ForPerson:
	case !starts:
		s.State, s.Node, s.For = api.ServiceDisabled, "", api.ForStart
	case q.To == "n10": // no service can start on n10
		s.For, s.Why = api.ForNode, "it is to move to n10, and cannot"
	case q.To != "" && q.To == s.Node:
		s.For = ""
	default:
		s.State, s.For, s.Run = api.ServiceStarted, "", s.Run+1
		if q.To != "" {
			s.Node = q.To
		}
	}
	return *s
}

// TestClustatShowsServices checks clustat's service output, column for column.
func TestClustatShowsServices(t *testing.T) {
	t.Parallel()
	f := newFake(t, quorate)
	f.groups = someGroups()
	for file, argv := range map[string]string{"clustat.groups": "clustat", "clustat.groups.l": "clustat -l",
		"clustat.groups.x": "clustat -x"} {
		code, out, errs := f.run(t, strings.Fields(argv)...)
		if code != 0 || errs != "" {
			t.Errorf("%s: exit %d, %q", argv, code, errs)
		}
		golden(t, file, out)
	}
	_, out, _ := f.run(t, "clustat")
	for _, l := range []string{
		" Service Name                   Owner (Last)                   State         ",
		" ------- ----                   ----- ------                   -----         ",
		" service:mysql                  n2                             started    [Z]",
		" service:never                  (none)                         stopped       ",
		" service:old                    (n2)                           disabled      ",
		" vm:guest                       n10                            started       ",
	} {
		if !strings.Contains(out, "\n"+l+"\n") {
			t.Errorf("no line %q in\n%s", l, out)
		}
	}
}

// TestClustatOfOneService checks that clustat -s exits with the number of the service's state,
// unless the service is running.
func TestClustatOfOneService(t *testing.T) {
	t.Parallel()
	f := newFake(t, quorate)
	f.groups = someGroups()
	for name, want := range map[string]int{"web": 0, "service:web": 0, "old": 119, "never": 110, "lost": 117,
		"stuck": 114, "none": 255, "vm:guest": 0} {
		code, out, _ := f.run(t, "clustat", "-s", name)
		if lines := strings.Count(out, "\n"); code != want || want != 255 && lines != 3 || want == 255 && lines != 0 {
			t.Errorf("%s: exit %d, want %d:\n%s", name, code, want, out)
		}
		if code, out, _ := f.run(t, "clustat", "-x", "-s", name); want != 255 &&
			(code != want || strings.Count(out, "<group ") != 1) {
			t.Errorf("-x of %s: exit %d, want %d:\n%s", name, code, want, out)
		}
	}
}

// TestClusvcadm checks the output and exit statuses that existing scripts depend on.
func TestClusvcadm(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		argv string
		code int
		out  string
		errs string // part of stderr
	}{
		{"-e old", 0, "Local machine trying to enable service:old...Success\nservice:old is now running on n3\n", ""},
		{"-e old -F", 0, "Local machine trying to enable service:old...Success\nservice:old is now running on \n", ""},
		{"-e service:old -m n2", 0, "Member n2 trying to enable service:old...Success\nservice:old is now running on n2\n", ""},
		{"-e web", 0, "Local machine trying to enable service:web...Service is already running\n", ""},
		{"-e nothing", 252, "Local machine trying to enable service:nothing...Service does not exist\n", ""},
		{"-e mysql", 245, "Local machine trying to enable service:mysql...Failure: Service is frozen\n", ""},
		{"-e never", 241, "Local machine trying to enable service:never...Service not runnable\n", "n1 is down"},
		{"-e lost", 243, "Local machine trying to enable service:lost...Fencing operation pending; try again later\n",
			"n1 is not fenced yet"},
		{"-e old -m n1", 244, "Member n1 trying to enable service:old...Target node dead / nonexistent\n", ""},
		{"-e old -m nod", 1, "'nod' not in membership list\nNo matches for 'nod' found\n", ""},
		{"-e old -m n2.example.org", 0,
			"'n2.example.org' not in membership list\nClosest match: 'n2'\nMember n2 trying to enable " +
				"service:old...Success\nservice:old is now running on n2\n", ""},
		{"-d web", 0, "Local machine disabling service:web...Success\n", ""},
		{"-d stuck", 254, "Local machine disabling service:stuck...Aborted; service failed\n", "could not stop it"},
		{"-s web", 0, "Local machine stopping service:web...Success\n", "stays stopped until you run clusvcadm -e web"},
		{"-R web", 0, "Local machine trying to restart service:web...Success\n", ""},
		{"-R old", 248, "Local machine trying to restart service:old...Invalid operation for resource\n", ""},
		{"-R stuck", 254, "Local machine trying to restart service:stuck...Aborted; service failed\n", "could not stop it"},
		{"-r never -m n2", 241, "Trying to relocate service:never to n2...Service not runnable\n", "n1 is down"},
		{"-r web", 0, "Trying to relocate service:web...Success\nservice:web is now running on n2\n", ""},
		{"-r web -n n2", 0, "Trying to relocate service:web to n2...Success\nservice:web is now running on n2\n", ""},
		{"-r web -m n10", 239, "Trying to relocate service:web to n10...Failed; service running on original owner\n", "cannot"},
		{"-r vm:guest", 239, "Trying to relocate vm:guest...Failed; service running on original owner\n", ""},
		{"-r old", 248, "Trying to relocate service:old...Invalid operation for resource\n", ""},
		{"-M vm:guest -m n2", 248, "Trying to migrate vm:guest to n2...Invalid operation for resource\n",
			"next: clusvcadm -r vm:guest -m n2"},
		{"-M vm:guest", 1, "Migration requires a target cluster member\n", ""},
		{"-Z web", 0, "Local machine freezing service:web...Success\n", ""},
		{"-U mysql", 0, "Local machine unfreezing service:mysql...Success\n", ""},
		{"-c web", 0, "Local machine convalescing service:web...Success\n", ""},
		{"-c old", 248, "Local machine convalescing service:old...Invalid operation for resource\n", "next: clusvcadm -e old"},
		{"-l", 0, "Resource groups locked\n", ""}, {"-u", 0, "Resource groups unlocked\n", ""},
		{"-S", 0, "Resource groups unlocked\n", ""}, {"-e old -F -m n2", 1, "", "Cannot use '-F' with '-n' or '-m'"},
		{"-q -d web", 0, "", ""}, {"", 1, clusvcadmUsage, ""}, {"-h", 1, clusvcadmUsage, ""},
		{"-y", 1, clusvcadmUsage, "invalid option"},
	} {
		f := newFake(t, quorate)
		f.groups = someGroups()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // clusvcadm has no timeout
		code, out, errs := runOn(ctx, f.socket, append([]string{"clusvcadm"}, strings.Fields(c.argv)...)...)
		cancel()
		if code != c.code || out != c.out || !strings.Contains(errs, c.errs) || c.errs == "" && errs != "" {
			t.Errorf("%s: exit %d, want %d:\n%s%s", c.argv, code, c.code, out, errs)
		}
	}
}

// TestClusvcadmLeavesNothingBehind checks that no service can be enabled while services are locked,
// and that a failed move does not stay pending.
func TestClusvcadmLeavesNothingBehind(t *testing.T) {
	t.Parallel()
	f := newFake(t, quorate)
	f.groups = someGroups()
	f.run(t, "clusvcadm", "-r", "web", "-m", "n10")
	if a := f.groups.asked; len(a) != 2 || a[1].To != "n3" {
		t.Errorf("%+v", a)
	}
	f.run(t, "clusvcadm", "-l")
	if code, out, _ := f.run(t, "clusvcadm", "-e", "old"); code != 250 || !strings.Contains(out, "Temporary failure; try again") {
		t.Errorf("exit %d: %s", code, out)
	}
}

// TestClusvcadmRefusesAndChangesNothing checks that a refused request cannot take effect later,
// when the node is fenced.
func TestClusvcadmRefusesAndChangesNothing(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]int{"stuck": 254, "lost": 243} {
		for _, argv := range []string{"-c " + name, "-e " + name, "-R " + name, "-r " + name + " -m n3"} {
			f := newFake(t, quorate)
			f.groups = someGroups()
			code, _, errs := f.run(t, strings.Fields("clusvcadm "+argv)...)
			if code != want || errs == "" || len(f.groups.asked) > 0 {
				t.Errorf("%s: exit %d, %q; it asked for %+v", argv, code, errs, f.groups.asked)
			}
		}
	}
}

// TestClusvcadmRelocatesToTheOwner checks that a service that already runs on the target node is
// not restarted.
func TestClusvcadmRelocatesToTheOwner(t *testing.T) {
	t.Parallel()
	f := newFake(t, quorate)
	f.groups = someGroups()
	code, out, _ := f.run(t, "clusvcadm", "-r", "web", "-m", "n3")
	if code != 0 || !strings.Contains(out, "is now running on n3") || f.groups.all[0].Run != 7 {
		t.Errorf("exit %d: %s; it asked for %+v", code, out, f.groups.asked)
	}
}
