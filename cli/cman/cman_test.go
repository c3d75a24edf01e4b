package cman

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/verbs"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testout"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var now = time.Date(2026, 11, 5, 9, 8, 7, 0, time.UTC)

// fake is a clusterd with scripted responses. The leader is n2, and the local node is n3.
type fake struct {
	socket string
	mu     sync.Mutex
	status func(asked int) any // api.Status or *api.Error
	asked  int
	leave  any
	answer any // response to a kill or an import
	posted []string
	groups *fakeGroups
}

func newFake(t *testing.T, status func(int) any) *fake {
	t.Helper()
	// Avoid t.TempDir, whose path may exceed the length limit of a socket name.
	dir, err := os.MkdirTemp("", "cm")
	if err != nil {
		t.Fatal(err)
	}
	f := &fake{socket: filepath.Join(dir, "s"), status: status, leave: api.Done{APIVersion: api.Version}}
	l, err := net.Listen("unix", f.socket)
	if err != nil {
		t.Fatal(err)
	}
	s := httptest.NewUnstartedServer(f)
	s.Listener.Close()
	s.Listener = l
	s.Start()
	t.Cleanup(func() { s.Close(); os.RemoveAll(dir) })
	return f
}

func (f *fake) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var v any
	switch r.Method + " " + r.URL.Path {
	case "GET " + api.PathStatus:
		if r.Header.Get(api.HeaderForwarded) == "" {
			f.asked++
		}
		v = f.status(f.asked)
		if s, ok := v.(api.Status); ok && r.Header.Get(api.HeaderForwarded) != "" {
			s.Node = "n3"
			v = s
		}
	case "GET " + api.PathServices:
		l := api.List[api.Service]{APIVersion: api.Version}
		if f.groups != nil {
			l.Items = f.groups.all
		}
		v = l
	case "GET " + api.PathFenceHistory:
		v = api.List[api.FenceEvent]{APIVersion: api.Version, Items: history}
	case "GET " + api.PathClusterConf:
		v = api.ClusterConfExport{APIVersion: api.Version, Text: exported}
	case "POST " + api.PathFenceRun, "POST " + api.PathClusterConf:
		b, _ := io.ReadAll(r.Body)
		f.posted = append(f.posted, string(b))
		if v = f.answer; v == nil {
			v = api.Done{APIVersion: api.Version}
		}
	case "POST " + api.PathFenceUnfence:
		var q api.Unfence
		_ = json.NewDecoder(r.Body).Decode(&q)
		v = api.FenceTested{APIVersion: api.Version, Node: q.Node, OK: true}
		if q.Node == "n1" {
			v = api.Errorf(api.CodeConflict, "systemctl start clusterd, on n1", "n1 is evicted")
		}
	case "POST " + api.PathLeave:
		b, _ := io.ReadAll(r.Body)
		f.posted = append(f.posted, string(b))
		v = f.leave
	case "POST " + api.PathExpected:
		b, _ := io.ReadAll(r.Body)
		f.posted = append(f.posted, string(b))
		v = api.Done{APIVersion: api.Version}
		if !strings.Contains(string(b), ":5") {
			v = api.Errorf(api.CodeRefused, "clusteradm quorum expected-votes 3", "it would cause an incorrect quorum")
		}
	default:
		if f.groups != nil {
			if v = f.groups.answer(r); v != nil {
				break
			}
		}
		v = api.Errorf(api.CodeInternal, "", "the fake has no answer to %s %s", r.Method, r.URL)
	}
	if e, ok := v.(*api.Error); ok {
		w.WriteHeader(e.Code.HTTP())
		v = api.ErrorBody{APIVersion: api.Version, Error: e}
	}
	_ = json.NewEncoder(w).Encode(v)
}

func (f *fake) run(t *testing.T, argv ...string) (code int, out, errs string) {
	t.Helper()
	return runOn(t.Context(), f.socket, argv...)
}

func appOn(socket string, out, errs io.Writer) *App {
	return &App{Out: out, Err: errs, Now: func() time.Time { return now }, Zone: time.FixedZone("x", 3600),
		Poll: 5 * time.Millisecond, Env: func(k string) string {
			if k == verbs.EnvSocket {
				return socket
			}
			return ""
		}}
}

func runOn(ctx context.Context, socket string, argv ...string) (int, string, string) {
	var out, errs bytes.Buffer
	code := appOn(socket, &out, &errs).Run(ctx, "/usr/sbin/"+argv[0], argv[1:])
	return code, out.String(), errs.String()
}

func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *rewrite {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		t.Fatalf("%s is missing: go test ./cli/cman -rewrite, then read it", path)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", path, diff)
	}
}

// nodes is not in node ID order, just like a list that is sorted by name.
var nodes = []api.Node{
	{Name: "n10", Index: 10, State: api.NodeOnline, Incarnation: 123456, Vote: "nonvoter", Raft: "192.0.2.10:7421",
		API: "192.0.2.10:7420", Since: now.Add(-time.Minute)},
	{Name: "n1", Index: 1, State: api.NodeLost, Incarnation: 4, Vote: "voter", Raft: "192.0.2.1:7421",
		Since: now.Add(-3 * time.Minute)},
	{Name: "n2", Index: 2, Roles: []string{"host"}, State: api.NodeOnline, Incarnation: 5, Vote: "leader",
		Raft: "192.0.2.2:7421", API: "192.0.2.2:7420", Portals: []string{"198.51.100.2:3260"},
		Since: now.Add(-26 * time.Hour)},
	{Name: "n3", Index: 3, Roles: []string{"voter", "host"}, State: api.NodeOnline, Incarnation: 6, Vote: "voter",
		Raft: "[2001:db8::3]:7421", Since: now.Add(-26 * time.Hour),
		Workers: map[string]api.Worker{"storage": {State: "serving"}, "locks": {State: "down"}}},
	{Name: "n4", Index: 4, State: api.NodeFenced, Incarnation: 2, Vote: "none", Since: now.Add(-time.Hour)},
	{Name: "n5", Index: 5, State: api.NodeJoining, Vote: "none"},
}

const exported = `<?xml version="1.0"?>
<cluster name="alpha" config_version="42">
  <clusternodes>
    <clusternode name="n1" nodeid="1" votes="1"><fence><method name="power"><device name="pdu1" port="1"/></method></fence></clusternode>
    <clusternode name="n10" nodeid="10" votes="0"/>
  </clusternodes>
  <fencedevices><fencedevice name="pdu1" agent="fence_apc"/></fencedevices>
</cluster>
`

var history = []api.FenceEvent{
	{Index: 30, Time: now.Add(-2 * time.Hour), Node: "n4", Incarnation: 1, Epoch: 9, Event: "evict", Reason: "node lease ended"},
	{Index: 31, Time: now.Add(-time.Hour), Node: "n4", Incarnation: 1, Epoch: 9, Event: "fenced", Method: "manual",
		Operator: "root@n2", Reason: "pulled\nthe plug"},
	{Index: 20, Time: now.Add(-time.Hour), Node: "n2", Incarnation: 4, Epoch: 10, Event: "fenced", Method: "rejoin"},
	{Index: 40, Time: now.Add(-time.Minute), Node: "n10", Incarnation: 3, Epoch: 11, Event: "fenced",
		Method: "agent:pdu1", Evidence: "Success: Powered OFF"},
}

func status() api.Status {
	return api.Status{APIVersion: api.Version, Health: api.HealthDegraded, Cluster: "alpha", Node: "n2", View: 8,
		Index: 42, Epoch: 12, Quorum: api.Quorum{Quorate: true, Leader: "n2", Voters: []string{"n1", "n2", "n3"},
			Online: []string{"n2", "n3"}, Needed: 2},
		Nodes: append([]api.Node(nil), nodes...),
		Fences: []api.Fence{{Node: "n1", Incarnation: 4, Epoch: 12, Since: now.Add(-3 * time.Minute),
			Reason: "node lease ended", Waiting: "an operator"}}}
}

func inquorate() api.Status {
	s := status()
	s.Stale, s.Quorum.Quorate, s.Quorum.Leader, s.Fences = true, false, "", nil
	for i := range s.Nodes {
		if s.Nodes[i].State == api.NodeOnline {
			s.Nodes[i].State = api.NodeUnknown
		}
	}
	return s
}

func quorate(int) any { return status() }

// TestGolden compares the output with golden files, column for column.
func TestGolden(t *testing.T) {
	t.Parallel()
	ok, lost := newFake(t, quorate), newFake(t, func(int) any { return inquorate() })
	for _, c := range []struct {
		file string
		f    *fake
		argv string
		code int
	}{
		{"status", ok, "cman_tool status", 0},
		{"status.inquorate", lost, "cman_tool status", 0},
		{"nodes", ok, "cman_tool nodes", 0},
		{"nodes.inquorate", lost, "cman_tool nodes", 0},
		{"nodes.a", ok, "cman_tool nodes -a", 0},
		{"nodes.n", ok, "cman_tool nodes -n n3 -n n4 -n none", 0},
		{"nodes.F", ok, "cman_tool nodes -F id,name,type,addr,votes,exp,state,nonsense", 0},
		{"version", ok, "cman_tool version", 0},
		{"services", ok, "cman_tool services", 0},
		{"fence_ls", ok, "fence_tool ls", 0},
		{"fence_ls.inquorate", lost, "fence_tool ls", 0},
		{"fence_ls.n", ok, "fence_tool -n ls", 0},
		{"fence_dump", ok, "fence_tool dump", 0},
		{"group_ls", ok, "group_tool", 0},
		{"group_ls.n", ok, "group_tool ls -n", 0},
		{"group_ls.g1", ok, "group_tool list -g1", 0},
		{"group_compat", ok, "group_tool compat", 0},
		{"fence_dump", ok, "group_tool dump fence", 0},
		{"conf_dump", ok, "ccs_config_dump", 0},
		{"lsnode", ok, "ccs_tool lsnode", 0},
		{"lsfence", ok, "ccs_tool lsfence", 0},
		{"cmapctl", ok, "corosync-cmapctl", 0},
		{"clustat", ok, "clustat", 0},
		{"clustat.inquorate", lost, "clustat -f", 0},
		{"clustat.m", ok, "clustat -m n3", 0},
		{"clustat.m.down", ok, "clustat -m n1", 1},
		{"clustat.x", ok, "clustat -x", 0},
		{"clustat.x.inquorate", lost, "clustat -x", 0},
		{"clustat.x.m", ok, "clustat -x -m n1", 1},
		{"clustat.I", ok, "clustat -I", 0},
	} {
		code, out, errs := c.f.run(t, strings.Fields(c.argv)...)
		if code != c.code || errs != "" {
			t.Errorf("%s: exit %d, %q", c.argv, code, errs)
		}
		golden(t, c.file, out)
	}
}

// TestLayouts checks lines that were derived by hand from the originals' format strings, because an
// unreviewed golden file proves nothing.
func TestLayouts(t *testing.T) {
	t.Parallel()
	f := newFake(t, quorate)
	has := func(argv string, lines ...string) {
		t.Helper()
		_, out, _ := f.run(t, strings.Fields(argv)...)
		for _, l := range lines {
			if !strings.Contains("\n"+out, "\n"+l+"\n") {
				t.Errorf("%s: no line %q in\n%s", argv, l, out)
			}
		}
	}
	has("cman_tool nodes", "Node  Sts   Inc   Joined               Name",
		"   1   X      4                        n1", "   2   M      5   2026-11-04 08:08:07  n2",
		"  10   M  123456   2026-11-05 10:07:07  n10", "   5   X      0                        n5")
	has("cman_tool nodes -a", "       Addresses: 192.0.2.2 198.51.100.2 ", "       Addresses: 2001:db8::3 ")
	has("cman_tool nodes -F id,name,type,votes", "3 n3 M 1 ", "4 n4 X 0 ")
	has("cman_tool status", "Version: 6.2.0", "Nodes: 3", "Expected votes: 3", "Total votes: 2", "Node votes: 1",
		"Quorum: 2  ", "Active subsystems: 2", "Flags: ", "Ports Bound: 0  ",
		"Node name: n3", "Node ID: 3", "Node addresses: 2001:db8::3 ")
	has("fence_tool ls", "fence domain", "member count  3", "victim count  1", "victim now    1", "master nodeid 2",
		"wait state    fencing", "members       2 3 10 ")
	has("fence_tool ls -n", "nodeid 4 member 0 victim 0 last fence master 0 how override",
		"nodeid 1 member 0 victim 1 last fence master 0 how none",
		"nodeid 2 member 1 victim 0 last fence master 0 how member",
		"nodeid 10 member 1 victim 0 last fence master 0 how agent")
	has("ccs_tool lsnode", "Cluster name: alpha, config_version: 42",
		"Nodename                        Votes Nodeid Fencetype", "n1                                 1    1    pdu1",
		"n10                                0   10    ")
	has("ccs_tool lsfence", "Name             Agent", "pdu1             fence_apc")
	has("corosync-cmapctl totem.cluster_name", "totem.cluster_name (str) = alpha")
	has("corosync-cmapctl nodelist", "nodelist.node.1.name (str) = n2", "nodelist.node.1.nodeid (u32) = 2",
		"nodelist.node.1.ring0_addr (str) = 192.0.2.2")
	has("clustat", "Cluster Status for alpha @ Thu Nov  5 10:08:07 2026", "Member Status: Quorate",
		" Member Name                             ID   Status", " ------ ----                             ---- ------",
		" n3                                          3 Online, Local",
		" n1                                          1 Offline")
	has("clustat -x",
		`    <node name="n3" state="1" local="1" estranged="0" rgmanager="0" rgmanager_master="0" qdisk="0" nodeid="0x00000003"/>`, `  <quorum quorate="1" groupmember="0"/>`)
}

// TestAnswers checks that exit statuses and messages match the originals, and that each refusal
// names the command to use instead.
func TestAnswers(t *testing.T) {
	t.Parallel()
	ok, lost := newFake(t, quorate), newFake(t, func(int) any { return inquorate() })
	uninit := newFake(t, func(int) any { return api.Status{Health: api.HealthUninit, Node: "n3"} })
	for _, c := range []struct {
		f    *fake
		argv string
		code int
		errs string // part of stderr; "" = empty
	}{
		{ok, "clustat -Q", 0, ""}, {lost, "clustat -Q", 1, ""}, {ok, "clustat -m none", 255, ""},
		{ok, "clustat -s web", 255, `service "service:web" not found`}, {ok, "clustat -i 1 -x", 1, ""},
		{uninit, "clustat", 1, "Could not connect to CMAN"}, {ok, "clustat -v", 0, ""}, {ok, "clustat -h", 0, ""},
		{ok, "cman_tool", 1, "cman_tool: no operation specified"}, {ok, "cman_tool status nodes", 1,
			"can't specify two operations"}, {ok, "cman_tool frob", 1, "unknown option frob"},
		{ok, "cman_tool -y status", 1, "invalid option -- 'y'"}, {ok, "cman_tool expected -e x", 1,
			"argument to e (x) is not an integer"}, {ok, "cman_tool -h", 0, ""}, {ok, "cman_tool -V", 0, ""},
		{ok, "cman_tool expected -e 3", 0, ""}, {ok, "cman_tool expected", 1, "(-e) not specified"},
		{ok, "cman_tool votes -v 1", 0, ""}, {ok, "cman_tool votes -v 4", 1, "every voter has one vote"},
		{ok, "cman_tool kill", 1, "No node name specified"},
		{uninit, "cman_tool kill -n n1", 1, "not yet a cluster member"}, {ok, "ccs_tool", 1, "Usage: ccs_tool"},
		{ok, "ccs_tool update /etc/cluster/cluster.conf", 1, "next: clusteradm config import FILE"},
		{ok, "ccs_tool lsnode -c /none", 1, "Unable to open /none"},
		{ok, "cman_tool debug -d3", 1, "next: clusteradm events"},
		{uninit, "cman_tool status", 1, "Node is not yet a cluster member"}, {uninit, "cman_tool join", 1,
			"next: clusteradm join HOST:PORT"}, {ok, "cman_tool join", 1, "Node is already active"},
		{ok, "cman_tool join -w", 0, ""}, {ok, "cman_tool wait -q -t 60", 0, ""}, {lost, "cman_tool wait", 0, ""},
		{lost, "cman_tool -t 1 -q wait", 2, "Timed-out waiting for cluster"}, {ok, "fence_tool join", 0, ""},
		{uninit, "fence_tool join", 1, "clusteradm join"}, {ok, "fence_tool leave", 1, "next: clusteradm leave"},
		{ok, "fence_tool", 1, "no operation"}, {ok, "fence_tool up", 1, "unknown option up"},
		{ok, "fence_node", 1, "no node name"}, {ok, "fence_node n4", 0, "fence n4 success"},
		{ok, "fence_node n1", 1, "next: clusteradm fence_manual n1"}, {ok, "fence_node -U", 0, "unfence n3 success"},
		{ok, "fence_node -U n1", 1, "unfence n1 failed"},
		{ok, "fence_node -U n1", 1, "next: systemctl start clusterd, on n1"},
		{ok, "corosync-cmapctl -g nope", 1, "CS_ERR_NOT_EXIST"}, {ok, "corosync-cmapctl -g totem.cluster_name", 0, ""},
		{ok, "fence_node nope", 1, `node "nope" not found`}, {ok, "fence_node a b", 1, "unknown option b"},
		{ok, "group_tool dump dlm", 1, `cannot dump "dlm"`}, {ok, "group_tool -z", 1, "Please use '-h' for usage."},
		{ok, "other", 2, "unknown command name"},
	} {
		code, _, errs := c.f.run(t, strings.Fields(c.argv)...)
		if code != c.code || !strings.Contains(errs, c.errs) || c.errs == "" && errs != "" {
			t.Errorf("%s: exit %d, %q", c.argv, code, errs)
		}
	}
	none := filepath.Join(t.TempDir(), "none")
	for _, argv := range []string{"cman_tool status", "cman_tool wait", "cman_tool nodes", "fence_tool ls",
		"fence_node n1", "group_tool ls"} {
		code, out, errs := runOn(t.Context(), none, strings.Fields(argv)...)
		if code != 1 || out != "" || !strings.Contains(errs, "Cannot open connection to cman, is it running ?\nnext: ") {
			t.Errorf("%s: exit %d, %q, %q", argv, code, out, errs)
		}
	}
	if code, _, errs := runOn(t.Context(), none, "clustat"); code != 1 ||
		!strings.HasPrefix(errs, "Could not connect to CMAN: ") {
		t.Errorf("exit %d, %q", code, errs)
	}
}

// TestKill checks that an operator can fence a member with either cman_tool kill or fence_node.
func TestKill(t *testing.T) {
	t.Parallel()
	f := newFake(t, quorate)
	if code, out, errs := f.run(t, "cman_tool", "kill", "-n", "n2", "-n", "n10"); code != 0 || out != "" || errs != "" {
		t.Errorf("exit %d, %q, %q", code, out, errs)
	}
	if diff := cmp.Diff([]string{`{"node":"n2","reason":"cman_tool kill","confirm":"n2"}`,
		`{"node":"n10","reason":"cman_tool kill","confirm":"n10"}`}, f.posted); diff != "" {
		t.Error(diff)
	}
	// The history has a fence of n10 in incarnation 3. It must not count for the current
	// incarnation, 123456.
	f = newFake(t, func(int) any {
		s := status()
		s.Fences = append(s.Fences, api.Fence{Node: "n10", Waiting: "an operator who has reset it: clusteradm fence_manual n10"})
		return s
	})
	if code, _, errs := f.run(t, "fence_node", "n10"); code != 1 ||
		!strings.Contains(errs,
			"fence n10 failed\nfence_node: fencing is not complete and is waiting for an operator who has reset it") ||
		!strings.Contains(errs, "next: clusteradm fence_manual n10") {
		t.Errorf("exit %d, %q", code, errs)
	}
	f = newFake(t, func(int) any {
		s := status()
		s.Nodes[0].Incarnation = 3
		return s
	})
	if code, _, errs := f.run(t, "fence_node", "-v", "n10"); code != 0 ||
		errs != "fence n10: agent:pdu1: Success: Powered OFF\nfence n10 success\n" {
		t.Errorf("exit %d, %q", code, errs)
	}
	f.answer = api.Errorf(api.CodeRefused, "clusteradm leave, on n2", "n2 leads the cluster")
	for argv, want := range map[string]string{"cman_tool kill -n n2": "cman_tool: Can't kill node n2 : n2 leads the " +
		"cluster\nnext: clusteradm leave, on n2\n",
		"fence_node n2": "fence n2 failed\nfence_node: n2 leads the cluster\nnext: clusteradm leave, on n2\n"} {
		if code, _, errs := f.run(t, strings.Fields(argv)...); code != 1 || errs != want {
			t.Errorf("%s: exit %d, %q", argv, code, errs)
		}
	}
}

// TestReload checks that cman_tool version -r imports the local cluster.conf.
func TestReload(t *testing.T) {
	t.Parallel()
	f := newFake(t, quorate)
	f.answer = api.ClusterConfImported{Done: true}
	conf := filepath.Join(t.TempDir(), "cluster.conf")
	run := func(argv ...string) (int, string) {
		var out, errs bytes.Buffer
		a := &App{Out: &out, Err: &errs, Now: time.Now, Zone: time.UTC, Poll: time.Millisecond, Conf: conf,
			Env: func(string) string { return f.socket }}
		code := a.Run(t.Context(), "cman_tool", argv)
		return code, out.String() + errs.String()
	}
	if code, out := run("version", "-r"); code != 1 || !strings.Contains(out, "Not reloading") ||
		!strings.Contains(out, "next: clusteradm config export") {
		t.Errorf("exit %d, %q", code, out)
	}
	if err := os.WriteFile(conf, []byte(exported), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, argv := range [][]string{{"version", "-r"}, {"version", "-r42"}} {
		if code, out := run(argv...); code != 0 || out != "" {
			t.Errorf("%v: exit %d, %q", argv, code, out)
		}
	}
	if len(f.posted) != 2 || !strings.Contains(f.posted[0], "config_version") {
		t.Errorf("%q", f.posted)
	}
	if code, out := run("version", "-r43"); code != 1 ||
		!strings.Contains(out, "has config_version 42, but at least 43 was requested") {
		t.Errorf("exit %d, %q", code, out)
	}
	f.answer = api.ClusterConfImported{Refused: true,
		Notes: []api.ClusterConfNote{{Line: 4, Weight: "refused", What: "two_node=1", Text: "needs an arbiter"},
			{Line: 5, Weight: "kept"}}}
	if code, out := run("version", "-r"); code != 1 ||
		!strings.HasPrefix(out, conf+":4: two_node=1: needs an arbiter\ncman_tool: Not reloading") {
		t.Errorf("exit %d, %q", code, out)
	}
}

// TestTwoNode checks that two voters with an arbiter are shown as a two_node cluster.
func TestTwoNode(t *testing.T) {
	t.Parallel()
	f := newFake(t, func(int) any {
		s := status()
		s.Quorum.Voters, s.Quorum.Needed = s.Quorum.Voters[:2], 2
		s.Quorum.Arbiter = &api.Arbiter{Address: "third:7423", State: api.ArbiterReady}
		return s
	})
	if code, out, _ := f.run(t, "cman_tool", "status"); code != 0 || !strings.Contains(out, "\nFlags: 2node \n") ||
		!strings.Contains(out, "\nQuorum: 1  \n") || !strings.Contains(out, "\nExpected votes: 2\n") {
		t.Errorf("exit %d\n%s", code, out)
	}
}

func TestLeave(t *testing.T) {
	t.Parallel()
	f := newFake(t, func(n int) any {
		if n > 3 { // after the initial request and two polls
			return api.Status{Health: api.HealthUninit, Node: "n3"}
		}
		return status()
	})
	if code, out, errs := f.run(t, "cman_tool", "leave", "-w", "remove", "force"); code != 0 || out != "" || errs != "" {
		t.Errorf("exit %d, %q, %q", code, out, errs)
	}
	if diff := cmp.Diff([]string{`{"force":true}`}, f.posted); diff != "" || f.asked < 4 {
		t.Errorf("asked %d times; %s", f.asked, diff)
	}
	f = newFake(t, quorate)
	f.leave = api.Errorf(api.CodeRefused, "clusteradm volume delete v1", "n3 holds the only copy")
	if code, _, errs := f.run(t, "cman_tool", "leave"); code != 1 ||
		errs != "cman_tool: Error leaving cluster: n3 holds the only copy\nnext: clusteradm volume delete v1\n" {
		t.Errorf("exit %d, %q", code, errs)
	}
	f.leave = api.Done{}
	if code, _, errs := f.run(t, "cman_tool", "leave", "-w", "-t", "1"); code != 2 || !strings.Contains(errs, "Timed-out") {
		t.Errorf("exit %d, %q", code, errs)
	}
}

// TestRefresh checks that clustat -i keeps refreshing until it is stopped.
func TestRefresh(t *testing.T) {
	t.Parallel()
	f := newFake(t, quorate)
	const page = "\x1b[H\x1b[2JCluster Status"
	ctx, out := testout.Until(t, "\n"+page) // the second page
	code := appOn(f.socket, out, io.Discard).Run(ctx, "clustat", []string{"-i", "1"})
	if code > 1 || !strings.HasPrefix(out.String(), page) || strings.Count(out.String(), page) < 2 {
		t.Errorf("exit %d, %q", code, out)
	}
}

func TestValidateCommand(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := func(text string) string {
		p := filepath.Join(dir, fmt.Sprint(len(text)))
		if err := os.WriteFile(p, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		return p
	}
	good := file(`<cluster name="a" config_version="7"><clusternodes><clusternode name="n1" nodeid="1"/></clusternodes></cluster>`)
	bad := file(`<cluster name="a" config_version="7">` + "\n" + `<cmann/></cluster>`)
	rejected := bad + ":2: <cluster> contains an unknown element <cmann>; did you mean cman?\n" +
		"Configuration fails to validate\n"
	torn := file(`<cluster name="a"`)
	for _, c := range []struct {
		args      string
		code      int
		out, errs string
	}{
		{"-f " + good, 0, "Configuration validates\n", ""}, {"-q -l " + good, 0, "", ""},
		{"-R 6 -f " + good, 0, "Configuration validates\n", ""},
		{"-R 7 -f " + good, 254, "", "Error: Configuration version is older than running config!\n"},
		{"-f " + bad, 3, rejected, ""},
		{"-q -f " + bad, 3, rejected, ""},
		{"-q -v -f " + good, 255, "", "Error: invalid options. -v can not be set together with -q\n"},
		{"-r", 255, "", "Error: the running cluster does not use a cluster.conf; validate a file with -f\n"},
	} {
		code, out, errs := runOn(t.Context(), "none", append([]string{"ccs_config_validate"}, strings.Fields(c.args)...)...)
		if code != c.code || out != c.out || errs != c.errs {
			t.Errorf("%s: exit %d, %q, %q", c.args, code, out, errs)
		}
	}
	if code, out, _ := runOn(t.Context(), "none", "ccs_config_validate", "-f", torn); code != 1 ||
		!strings.Contains(out, torn+":1: ") {
		t.Errorf("exit %d, %q", code, out)
	}
	if code, _, errs := runOn(t.Context(), "none", "ccs_config_validate", "-f",
		filepath.Join(dir, "none")); code != 255 || !strings.Contains(errs, "Unable to get the configuration") {
		t.Errorf("exit %d, %q", code, errs)
	}
	if code, out, _ := runOn(t.Context(), "none", "ccs_config_validate", "-v", "-f", good); code != 0 ||
		!strings.Contains(out, "no fence method for n1") {
		t.Errorf("exit %d, %q", code, out)
	}
}
