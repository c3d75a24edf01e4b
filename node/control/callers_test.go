package control

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/join"
	"github.com/blockhouse-san/blockhouse/node/feature/upgrade"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

var rewriteCallers = flag.Bool("rewrite-callers", false,
	"write testdata/callers.txt anew: read the difference before it is committed")

const callersCluster = "3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10"

// callersMember returns the node me of a cluster that has one node of each kind. It is complete
// enough to authorize callers.
func callersMember(t *testing.T, ca *pki.CA, me string) *member {
	t.Helper()
	clock := env.Real{}
	cluster, err := machines.New(zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	all, witness := members.Roles{Storage: true, Host: true, Voter: true}, members.Roles{Witness: true, Voter: true}
	s := members.State{Name: "demo", UUID: callersCluster, Members: map[string]*members.Record{
		"n1": {Status: members.Member, Incarnation: 1, Roles: all},
		"n2": {Status: members.Member, Incarnation: 2, Roles: all}, // evicted once and readmitted
		"n3": {Status: members.Evicted, Incarnation: 3, Roles: all},
		"s1": {Status: members.Member, Incarnation: 1, Roles: members.Roles{Storage: true, Voter: true}},
		"w1": {Status: members.Member, Incarnation: 1, Roles: witness},
		// Another machine had the name before.
		"n4": {Status: members.Member, Incarnation: 2, Roles: all, Key: strings.Repeat("4", 64)},
	}, Removed: map[string]*members.Tombstone{"n9": {Incarnation: 1}}}
	for n, r := range s.Members {
		r.Name = n
	}
	b, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	cluster.Read(func(v machines.View) {
		var install func()
		if install, err = v.Members.Restore(1, bytes.NewReader(b)); err == nil {
			install()
		}
	})
	if err != nil {
		t.Fatal(err)
	}

	st, err := voters.Load(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	m := &member{d: &Daemon{clock: clock, standing: st, reg: prometheus.NewRegistry()}, log: zap.NewNop(),
		id:      identity.Keep(identity.Identity{Node: me}, t.TempDir()),
		cluster: cluster,
		guard:   httpapi.New(zap.NewNop(), nil, nil),
		files:   callersKeys(t, ca, pki.Node, me),
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "refused"}, []string{"port", "reason"})}
	m.mux, err = raftlog.NewMux(raftlog.MuxConfig{Files: m.files, Cluster: cluster, BootID: "b", Log: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = m.mux.Close() })
	m.base = newBase(m)
	m.keys, m.addresses = newKeys(m), newAddressBook(m)
	m.makeFeatures()
	m.access.Host = alwaysCurrent{m.access.Host}
	return m
}

// alwaysCurrent stands in for Raft, which a member of these tests does not have.
type alwaysCurrent struct{ localnode.Host }

func (alwaysCurrent) Current(context.Context) error  { return nil }
func (alwaysCurrent) CaughtUp() bool                 { return true }
func (alwaysCurrent) Leader() (localnode.Peer, bool) { return localnode.Peer{}, true }

func (alwaysCurrent) Apply(context.Context, fsm.Command) (fsm.Result, error) {
	return fsm.Result{}, nil
}

func callersCA(t *testing.T) *pki.CA {
	t.Helper()
	ca, err := pki.NewCA(callersCluster, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

func callersKeys(t *testing.T, ca *pki.CA, role pki.Role, name string) *pki.Files {
	t.Helper()
	cert, key, err := ca.Issue(role, name, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	caPEM, _, err := ca.Encode()
	if err != nil {
		t.Fatal(err)
	}
	f, err := pki.NewFiles(cert, key, caPEM)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// unread records whether a request's body was read, which must not happen to a refused request.
type unread struct{ read bool }

func (u *unread) Read([]byte) (int, error) { u.read = true; return 0, io.EOF }

// callersCall describes a caller, independently of the route.
type callersCall struct {
	name  string
	files *pki.Files // nil: no certificate
	inc   uint64
	local bool
	at    *member
}

func (c *callersCall) request(r api.Route, body io.Reader) *http.Request {
	q := httptest.NewRequest(r.Method, strings.NewReplacer("{", "", "}", "").Replace(r.Path), body)
	if c.local {
		return q.WithContext(context.WithValue(q.Context(), httpapi.KeyCaller, httpapi.Caller{Local: true}))
	}
	q.TLS = &tls.ConnectionState{}
	if c.files != nil {
		q.TLS.PeerCertificates = append(q.TLS.PeerCertificates, c.files.Cert.Leaf, c.files.CA)
	}
	q.Header.Set(httpapi.Incarnation, fmt.Sprint(c.inc))
	q.Header.Set(httpapi.Forwarded, "n1") // any client can set this header
	return q
}

// onAuthorized is a guard that takes the place of all handlers.
type onAuthorized func(*http.Request)

func (f onAuthorized) Serve(_ http.ResponseWriter, r *http.Request, _ *api.Declaration, _ http.Handler) {
	f(r)
}
func (onAuthorized) Denied(*http.Request, *api.Declaration, error) {}

// TestCallers tries every route and every worker request with every kind of caller.
// testdata/callers.txt has the expected results.
func TestCallers(t *testing.T) {
	t.Parallel()
	ca, other := callersCA(t), callersCA(t)
	n1, w1 := callersMember(t, ca, "n1"), callersMember(t, ca, "w1")
	node := func(name string) *pki.Files { return callersKeys(t, ca, pki.Node, name) }
	web1 := callersKeys(t, ca, pki.Host, "web1")
	n1.cluster.Read(func(v machines.View) {
		if _, err := v.Storage.Apply(1, &storage.HostSet{Name: "web1", Key: web1.ID.Key}); err != nil {
			t.Fatal(err)
		}
	})
	callers := []callersCall{
		{name: "stranger", at: n1},
		// An administrator whose certificate is from an earlier CA.
		{name: "other-ca", files: callersKeys(t, other, pki.Admin, "root"), at: n1},
		{name: "removed", files: node("n9"), inc: 1, at: n1},
		{name: "former", files: node("n2"), inc: 1, at: n1},
		{name: "former-holder", files: node("n4"), inc: 9, at: n1}, // of the node name
		{name: "evicted", files: node("n3"), inc: 3, at: n1},
		{name: "witness", files: node("w1"), inc: 1, at: n1},
		{name: "storage", files: node("s1"), inc: 1, at: n1},
		{name: "member", files: node("n2"), inc: 2, at: n1},
		{name: "admin", files: callersKeys(t, ca, pki.Admin, "root"), at: n1},
		{name: "host", files: web1, at: n1},
		{name: "former-token", files: callersKeys(t, ca, pki.Host, "web1"), at: n1},
		{name: "root", local: true, at: n1},
		{name: "root@witness", local: true, at: w1},
	}
	var out strings.Builder
	line := func(what string, cells []string) {
		fmt.Fprintf(&out, "%s\n", strings.TrimRight(fmt.Sprintf("%-50s %s", what, strings.Join(cells, " ")), " "))
	}
	var names []string
	for _, c := range callers {
		names = append(names, c.name)
	}
	line("#", names)
	cell := func(name string, ok bool) string {
		if ok {
			return fmt.Sprintf("%-*s", len(name), "yes")
		}
		return fmt.Sprintf("%-*s", len(name), "-")
	}

	routers := map[*member]*httpapi.Router{n1: n1.routes(), w1: w1.routes()}
	routes := slices.SortedFunc(maps.Values(routers[n1].Routes), func(a, b *api.Declaration) int {
		return cmp.Or(strings.Compare(a.Path, b.Path), strings.Compare(a.Method, b.Method))
	})
	for _, r := range routes {
		var cells []string
		for _, c := range callers {
			heard, rt := false, routers[c.at]
			rt.Guard = onAuthorized(func(q *http.Request) {
				heard = true
				by := q.Header.Get(httpapi.Forwarded)
				if r.Method != "GET" && r.Who != api.ForAnyone && by != httpapi.CallerOf(q.Context()).ID.Name && by != "" {
					t.Errorf("%s of %s: passed on by %q", r.Pattern(), c.name, by)
				}
			})

			var body unread
			w := httptest.NewRecorder()
			rt.ServeHTTP(w, c.request(r.Route, &body))
			if !heard && (w.Code != api.CodeDenied.HTTP() || body.read) {
				t.Errorf("%s of %s: %d, and the body was read: %v", r.Pattern(), c.name, w.Code, body.read)
			}
			cells = append(cells, cell(c.name, heard))
		}
		line(r.Pattern(), cells)
	}

	for _, q := range ipc.WorkerRequests {
		var cells []string
		for _, c := range callers {
			ok := c.files != nil && c.files.ID.Role == pki.Node
			if ok { // authorizeRequest leaves the check of each kind to checkWorkerRequest
				who := c.request(api.Route{Method: "POST", Path: pathWorkerRequest}, nil)
				if _, err := c.at.auth.authorizeRequest(who, api.ForItself); err != nil {
					ok = false
				}
			}
			if ok && c.at.checkWorkerRequest(c.files.ID.Name, q.Kind) != nil {
				ok = false
				_, err := c.at.applyWorkerRequest(t.Context(), c.files.ID.Name, ipc.Request{Kind: q.Kind})
				if err == nil {
					t.Errorf("%s of %s was done", q.Kind, c.name)
				}
			}
			cells = append(cells, cell(c.name, ok))
		}
		line("worker "+q.Kind, cells)
	}

	const golden = "testdata/callers.txt"
	if *rewriteCallers {
		if err := os.WriteFile(golden, []byte(out.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	if string(want) != out.String() {
		have := slices.Collect(strings.Lines(out.String()))
		for l := range strings.Lines(string(want)) {
			if i := slices.Index(have, l); i >= 0 {
				have = slices.Delete(have, i, i+1)
				continue
			}
			t.Errorf("expected  %s", l)
		}
		t.Errorf("there is\n%s", strings.Join(have, ""))
	}
}

// TestRoutesHaveCallers checks that every route names its allowed callers and has a handler.
func TestRoutesHaveCallers(t *testing.T) {
	t.Parallel()
	m := callersMember(t, callersCA(t), "n1")
	rt := m.routes()
	for _, r := range api.Routes {
		if rt.Routes[r.Pattern()] != r.Declaration() {
			t.Errorf("%s has no handler", r.Pattern())
		}
	}
	for _, r := range rt.Routes {
		_, known := accessRules[r.Who]
		if !known && r.Who != api.ForAnyone {
			t.Errorf("%s is for %q, which no caller is", r.Pattern(), r.Who)
		}
		if r.Method != "GET" && accessRules[r.Who].role == api.RoleViewer {
			t.Errorf("%s changes something and is for readers", r.Pattern())
		}
	}
}

// A node is readmitted, removed and so on only at its own request, whatever the Forwarded header
// claims.
func TestNodesActOnlyForThemselves(t *testing.T) {
	t.Parallel()
	ca := callersCA(t)
	m := callersMember(t, ca, "n1")
	rt := m.routes()
	rt.Guard, rt.OnLeader = nil, func(_ bool, h http.Handler) http.Handler { return h }
	for _, c := range []callersCall{
		{name: "a member", files: callersKeys(t, ca, pki.Node, "n2"), inc: 2},
		{name: "an evicted node", files: callersKeys(t, ca, pki.Node, "n3"), inc: 3},
		{name: "a removed node", files: callersKeys(t, ca, pki.Node, "n9"), inc: 1},
		{name: "an administrator", files: callersKeys(t, ca, pki.Admin, "s1")}, // with the same name
		{name: "root", local: true},
	} {
		for _, path := range []string{join.PathAdmit, upgrade.PathExtend, volumes.PathDrain, join.PathLeaving, pathWorker} {
			w := httptest.NewRecorder()
			rt.ServeHTTP(w, c.request(api.Route{Method: "POST", Path: path}, strings.NewReader(`{"node":"s1"}`)))
			if w.Code != api.CodeDenied.HTTP() {
				t.Errorf("%s speaks for s1: %s: %d %s", c.name, path, w.Code, w.Body)
			}
		}
	}
}

// A node that has just started refuses no caller permanently, and allows no changes.
func TestCallersBeforeMembersAreKnown(t *testing.T) {
	t.Parallel()
	ca := callersCA(t)
	m := callersMember(t, ca, "n1")
	empty, err := machines.New(zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	m.cluster = empty
	c := callersCall{files: callersKeys(t, ca, pki.Node, "n2"), inc: 1}
	if _, err := m.auth.authorizeRequest(c.request(api.Route{Method: "POST", Path: addrbook.PathWhere}, nil),
		api.ForItself); err != nil {
		t.Errorf("to say where it is: %v", err)
	}
	_, err = m.auth.authorizeRequest(c.request(api.Route{Method: "POST", Path: api.PathVolumes}, nil), api.ForOperators)
	if api.AsError(err).Code != api.CodeNoQuorum {
		t.Errorf("to make a volume: %v", err)
	}
}

// A witness may read the configuration, but not the passwords in it.
func TestPasswordsAreForAdministrators(t *testing.T) {
	t.Parallel()
	rt, root := callersMember(t, callersCA(t), "w1").routes(), callersCall{local: true}
	rt.Guard = nil
	for _, value := range []string{"1", "True", "0&secrets=1"} {
		w := httptest.NewRecorder()
		rt.ServeHTTP(w, root.request(api.Route{Method: "GET", Path: api.PathClusterConf + "?secrets=" + value}, nil))
		if w.Code != api.CodeDenied.HTTP() || !strings.Contains(w.Body.String(), "witness") {
			t.Errorf("secrets=%s: %d %s", value, w.Code, w.Body)
		}
	}
}
