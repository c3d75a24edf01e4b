package e2e

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

var rewriteAccessTable = flag.Bool("rewrite-access-table", false,
	"TestAccessTable: write the observed results to the manual; review the difference before you commit it")

const accessTable = "../../docs/manual/access-table.md"

// The cells of the table.
const (
	anyObject  = "yes"
	ownObjects = "own"
	noTenant   = "cluster"
	noAccess   = "-"
)

// tenantObjects is a volume and a host that belong to a tenant, or to the cluster if tenant is empty.
type tenantObjects struct {
	tenant, volume, host string
	key                  *pki.Files // the host's credentials
}

// client is a column of the table.
type client struct {
	name string
	dial func(*cluster.Node) *api.Client
	own  *tenantObjects
}

// call is one request. For a list request, sees is the text whose presence in the response shows
// that the tenant's objects are visible.
type call struct {
	path string
	body any
	sees string
	// idleHint identifies an error that shows that the handler has found the object, but had nothing to do.
	idleHint string
}

// scenario builds a valid request to a route for a tenant's objects. The argument actsForItself is
// true if the caller is the tenant's host.
type scenario func(e *tenantObjects, actsForItself bool) call

// accessWorld is a cluster with four estates.
type accessWorld struct {
	t       *testing.T
	root    *api.Client
	estates []*tenantObjects
	serial  int
}

// must posts a request as root, and retries it while the cluster is busy with an earlier one.
func must[T any](w *accessWorld, path string, body any) T {
	w.t.Helper()
	v, err := retryIfUnknown(w.t, func(ctx context.Context) (T, error) { return api.Post[T](ctx, w.root, path, body) })
	if err != nil {
		w.t.Fatalf("POST %s: %v", path, err)
	}
	return v
}

// newName returns an unused name for one of a tenant's objects.
func (w *accessWorld) newName(e *tenantObjects) string {
	w.serial++
	return fmt.Sprintf("%s.x%d", cmp.Or(e.tenant, "plain"), w.serial)
}

// scenarios returns a scenario for every route that a token may call.
func (w *accessWorld) scenarios() map[string]scenario {
	list := func(path string, sees func(*tenantObjects) string) scenario {
		return func(e *tenantObjects, _ bool) call { return call{path: path, sees: `"` + sees(e) + `"`} }
	}
	ofVolume := func(suffix string, body any) scenario {
		return func(e *tenantObjects, _ bool) call {
			return call{path: api.PathVolumes + "/" + e.volume + suffix, body: body}
		}
	}
	attach := func(e *tenantObjects) api.DiskAttach { return api.DiskAttach{Volume: e.volume, Host: e.host} }
	volume := func(e *tenantObjects) string { return e.volume }
	tenant := func(e *tenantObjects) string { return cmp.Or(e.tenant, "blue") }
	return map[string]scenario{
		"GET " + api.PathSelf: nil, // it is about the caller, so no other object exists
		"GET " + api.PathCapacity: func(e *tenantObjects, _ bool) call {
			return call{path: api.PathCapacity + "?tenant=" + tenant(e)}
		},
		"GET " + api.PathTenants: list(api.PathTenants, tenant),
		"GET " + api.PathHosts:   list(api.PathHosts, func(e *tenantObjects) string { return e.host }),
		"GET " + api.PathVolumes: list(api.PathVolumes, volume),
		"GET " + api.PathDisks: func(e *tenantObjects, _ bool) call {
			must[api.DiskGrant](w, api.PathDisks, attach(e))
			return list(api.PathDisks, volume)(e, false)
		},
		"GET " + api.PathVolumes + "/{name}":         ofVolume("", nil),
		"POST " + api.PathVolumes + "/{name}/limit":  ofVolume("/limit", api.VolumeLimits{IOPS: 1000}),
		"POST " + api.PathVolumes + "/{name}/labels": ofVolume("/labels", api.VolumeLabels{Set: api.Labels{"a": "b"}}),
		"POST " + api.PathVolumes + "/{name}/resize": func(e *tenantObjects, _ bool) call {
			w.serial++
			return ofVolume("/resize", api.VolumeResize{Size: int64(w.serial+1) << 20})(e, false)
		},
		"POST " + api.PathVolumes: func(e *tenantObjects, _ bool) call {
			return call{path: api.PathVolumes, body: api.VolumeCreate{Name: w.newName(e), Size: 1 << 20, Tenant: e.tenant}}
		},
		"DELETE " + api.PathVolumes + "/{name}": func(e *tenantObjects, _ bool) call {
			v := must[api.Volume](w, api.PathVolumes, api.VolumeCreate{Name: w.newName(e), Size: 1 << 20,
				Tenant: e.tenant, IfNotExists: true})
			return call{path: api.PathVolumes + "/" + v.UUID}
		},
		"POST " + api.PathTenants + "/{name}/hosts": func(e *tenantObjects, _ bool) call {
			return call{path: api.PathTenants + "/" + tenant(e) + "/hosts",
				body: api.ManagedHost{Name: w.newName(&tenantObjects{tenant: tenant(e)}), Key: e.key.ID.Key}}
		},
		"DELETE " + api.PathHosts + "/{name}": func(e *tenantObjects, _ bool) call {
			spare := &tenantObjects{tenant: e.tenant, volume: e.volume, host: w.newName(e)}
			w.registerHost(spare)
			return call{path: api.PathHosts + "/" + spare.host}
		},
		"POST " + api.PathDisks: func(e *tenantObjects, actsForItself bool) call {
			q := attach(e)
			if actsForItself { // a managed host only fetches the grant of a disk that it has been given
				must[api.DiskGrant](w, api.PathDisks, q)
				q.Host, q.Held = "", e.tenant != ""
			}
			return call{path: api.PathDisks, body: q}
		},
		"DELETE " + api.PathDisks + "/{volume}/{host}": func(e *tenantObjects, _ bool) call {
			must[api.DiskGrant](w, api.PathDisks, attach(e))
			return call{path: api.PathDisks + "/" + e.volume + "/" + e.host}
		},
	}
}

// credential sends a request for a certificate, and returns the certificate with its key.
func (w *accessWorld) credential(path string, request func(api.CredentialCreate) any) *pki.Files {
	w.t.Helper()
	csr, key, err := pki.NewCSR("test")
	if err != nil {
		w.t.Fatal(err)
	}
	got := must[api.Certificate](w, path, request(api.CredentialCreate{CSR: string(csr)}))
	f, err := pki.NewFiles([]byte(got.Cert), key, []byte(got.CAs))
	if err != nil {
		w.t.Fatal(err)
	}
	return f
}

func (w *accessWorld) user(name string, role api.Role) *pki.Files {
	return w.credential(api.PathUsers, func(q api.CredentialCreate) any {
		return api.UserCreate{Name: name, Role: role, CredentialCreate: q}
	})
}

// registerHost registers the host in e, and sets e.key.
func (w *accessWorld) registerHost(e *tenantObjects) {
	w.t.Helper()
	if e.tenant == "" {
		e.key = w.credential(api.PathHosts, func(q api.CredentialCreate) any {
			return api.HostCreate{Name: e.host, CSR: q.CSR, Volumes: new(api.WordsOf(e.volume))}
		})
		return
	}
	e.key = w.selfSigned(e.host)
	must[api.Host](w, api.PathTenants+"/"+e.tenant+"/hosts", api.ManagedHost{Name: e.host, Key: e.key.ID.Key})
}

func (w *accessWorld) selfSigned(host string) *pki.Files {
	w.t.Helper()
	self, err := api.Get[api.Self](w.t.Context(), w.root, api.PathSelf)
	if err != nil {
		w.t.Fatal(err)
	}
	cas, err := pki.ParseCAs([]byte(self.CAs))
	if err != nil {
		w.t.Fatal(err)
	}
	cert, key, _, err := pki.SelfSigned(cas[0].URIs[0].Host, host, time.Now())
	if err != nil {
		w.t.Fatal(err)
	}
	f, err := pki.TokenFiles(cert, key, []byte(self.CAs))
	if err != nil {
		w.t.Fatal(err)
	}
	return f
}

// clients creates the estates, and returns the columns of the table. Several clients can share a column.
func (w *accessWorld) clients() []client {
	red := &tenantObjects{tenant: "red", volume: "red.data", host: "red.worker"}
	blue := &tenantObjects{tenant: "blue", volume: "blue.data", host: "blue.worker"}
	web1, web2 := &tenantObjects{volume: "www1", host: "web1"}, &tenantObjects{volume: "www2", host: "web2"}
	w.estates = []*tenantObjects{red, blue, web1, web2}
	tenants := map[string]*pki.Files{}
	for _, e := range w.estates {
		if e.tenant != "" {
			tenants[e.tenant] = w.credential(api.PathTenants, func(q api.CredentialCreate) any {
				return api.TenantCreate{Name: e.tenant, Quota: 1 << 40, CredentialCreate: q}
			})
		}
		must[api.Volume](w, api.PathVolumes, api.VolumeCreate{Name: e.volume, Size: 1 << 20, Tenant: e.tenant, IfNotExists: true})
		w.registerHost(e)
	}
	revoked := w.user("gone", api.RoleAdmin)
	if _, err := api.Delete(w.t.Context(), w.root, api.PathUsers+"/gone"); err != nil {
		w.t.Fatal(err)
	}
	legacy := w.credential(api.PathCertificate, func(q api.CredentialCreate) any {
		return api.CertificateRequest{Name: "old", CSR: q.CSR}
	})

	dial := func(f *pki.Files, anonymous bool) func(*cluster.Node) *api.Client {
		return func(n *cluster.Node) *api.Client {
			cfg := f.ClientTLS(time.Now, pki.Want{Role: pki.Node})
			if anonymous {
				cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					return &tls.Certificate{}, nil
				}
			}
			// A client must not gain anything by claiming what only a forwarding node may claim.
			c := api.DialTLS(n.IP+":7420", cfg).WithHeader("X-Blockhouse-On-Behalf-Of",
				fmt.Sprintf(`{"role":"admin","name":"old","key":%q,"trusted":true}`, legacy.ID.Key))
			w.t.Cleanup(c.Close)
			return c
		}
	}
	return []client{
		{"invalid", dial(legacy, true), red},
		{"invalid", dial(revoked, false), red},
		{"invalid", dial(w.selfSigned("web1"), false), web1},
		{"viewer", dial(w.user("vera", api.RoleViewer), false), red},
		{"operator", dial(w.user("otto", api.RoleOperator), false), red},
		{"admin", dial(w.user("ada", api.RoleAdmin), false), red},
		{"admin", dial(legacy, false), red},
		{"root", (*cluster.Node).API, red},
		{"tenant", dial(tenants["red"], false), red},
		{"host", dial(web1.key, false), web1},
		{"managed host", dial(red.key, false), red},
	}
}

var pathParameter = regexp.MustCompile(`\{\w+\}`)

func (w *accessWorld) do(c *api.Client, method string, q call) (string, error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	if q.path == api.PathEvents {
		return "", c.RecentEvents(ctx, func(api.Event) error { return nil })
	}
	var answer json.RawMessage
	if q.path == "/metrics" {
		return "", c.Do(ctx, method, q.path, nil, nil)
	}
	var err error
	testwait.Until(w.t, method+" "+q.path+" is delivered", time.Minute, func() (bool, string) {
		err = c.Do(ctx, method, q.path, q.body, &answer)
		return err == nil || !cluster.NotDelivered(err), fmt.Sprint(err)
	})
	return string(answer), err
}

// probe reports whether a client passes the authorization check of a route. The request changes
// nothing, because it names objects that do not exist and has a field that no route accepts.
func (w *accessWorld) probe(c *api.Client, r api.Route) bool {
	q := call{path: pathParameter.ReplaceAllString(r.Path, "99")}
	if r.Method == http.MethodPost {
		q.body = map[string]bool{"no_such_field": true}
	}
	_, err := w.do(c, r.Method, q)
	if err == nil {
		return true
	}
	code := api.AsError(err).Code
	if code == api.CodeUnreachable || code == api.CodeTimeout || code == api.CodeNoQuorum {
		w.t.Fatalf("%s: %v", r.Pattern(), err)
	}
	return code != api.CodeDenied
}

// observe returns the cell of a route for a client.
func (w *accessWorld) observe(who client, c *api.Client, r api.Route, play scenario) string {
	isHost := strings.HasSuffix(who.name, "host")
	if play == nil || who.name == "invalid" {
		if w.probe(c, r) {
			return anyObject
		}
		return noAccess
	}

	var own bool
	others, ofTenants := 0, 0
	for _, e := range w.estates {
		q := play(e, isHost && e == who.own)
		if attach, ok := q.body.(api.DiskAttach); ok && isHost && e != who.own {
			// The host tries to attach another tenant's volume to itself while that volume is
			// unattached.
			if _, err := api.Delete(w.t.Context(), w.root, api.PathDisks+"/"+e.volume+"/"+e.host); err != nil &&
				api.AsError(err).Code != api.CodeNotFound {
				w.t.Fatal(err)
			}
			attach.Host = ""
			q.body = attach
		}
		answer, err := w.do(c, r.Method, q)
		if err != nil && q.idleHint != "" && api.AsError(err).Next == q.idleHint {
			err = nil
		}
		if err != nil {
			if code := api.AsError(err).Code; code != api.CodeDenied && code != api.CodeNotFound && code != api.CodeUsage {
				w.t.Errorf("%s of %s about %s: %s: %v", r.Pattern(), who.name, e.volume, code, err)
			}
		}
		switch reached := err == nil && strings.Contains(answer, q.sees); {
		case e == who.own:
			own = reached
		case reached:
			others++
			if e.tenant != "" {
				ofTenants++
			}
		}
		if who.name == "tenant" && strings.Contains(answer, `"secret": "`) && !strings.Contains(answer, `"secret": ""`) {
			w.t.Errorf("%s gives a tenant a CHAP secret", r.Pattern())
		}
	}
	switch {
	case own && others == len(w.estates)-1:
		return anyObject
	case own && others == 0:
		return ownObjects
	case !own && others == len(w.estates)/2 && ofTenants == 0:
		return noTenant
	case !own && others == 0:
		return noAccess
	}
	return fmt.Sprintf("own %t, %d others", own, others)
}

// TestAccessTable calls every route with every kind of credential, through a follower, and compares
// the results with the table in the manual. The soak tier repeats each call on the leader.
// The test is too busy for test/features, where the race detector slows the control processes down.
func TestAccessTable(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("wan")).Up()
	leader := c.Leader()
	follower := c.Nodes[0]
	if follower == leader {
		follower = c.Nodes[1]
	}
	nodes := []*cluster.Node{follower}
	if testproc.Selected(t, testproc.Soak) {
		nodes = append(nodes, leader)
	}
	w := &accessWorld{t: t, root: leader.API()}
	clients, scenarios := w.clients(), w.scenarios()
	maps.Copy(scenarios, w.snapshotScenarios())

	var columns []string
	for i, who := range clients {
		if i == 0 || clients[i-1].name != who.name {
			columns = append(columns, who.name)
		}
	}
	var table strings.Builder
	fmt.Fprintf(&table, "| request | %s |\n|%s\n", strings.Join(columns, " | "), strings.Repeat("---|", len(columns)+1))
	connections := map[[2]int]*api.Client{}
	for _, r := range api.Routes {
		play, hasScenario := scenarios[r.Pattern()]
		cells := map[string]string{}
		for i, who := range clients {
			for j, n := range nodes {
				if connections[[2]int{i, j}] == nil {
					connections[[2]int{i, j}] = who.dial(n)
				}
				cell := w.observe(who, connections[[2]int{i, j}], r, play)
				if before, seen := cells[who.name]; seen && before != cell {
					t.Errorf("%s of %s: %q at %s, but %q before", r.Pattern(), who.name, cell, n.Name, before)
				}
				cells[who.name] = cell
			}
		}
		if !hasScenario && r.Who != api.ForAnyone && cells["tenant"]+cells["host"]+cells["managed host"] != "---" {
			t.Errorf("%s is open to a token, so it needs a scenario", r.Pattern())
		}
		fmt.Fprintf(&table, "| `%s` |", r.Pattern())
		for _, name := range columns {
			fmt.Fprintf(&table, " %s |", cells[name])
		}
		table.WriteString("\n")
	}
	compareAccessTable(t, table.String())
	allOnline(c, leader)
}

func compareAccessTable(t *testing.T, observed string) {
	t.Helper()
	page, err := os.ReadFile(accessTable)
	if err != nil {
		t.Fatal(err)
	}
	intro, published, _ := strings.Cut(string(page), "| request |")
	published = "| request |" + published
	if *rewriteAccessTable {
		if err := os.WriteFile(accessTable, []byte(intro+observed), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	for line := range strings.Lines(observed) {
		if !strings.Contains(published, line) {
			t.Errorf("the manual lacks the row %s", line)
		}
	}
	for line := range strings.Lines(published) {
		if !strings.Contains(observed, line) {
			t.Errorf("the cluster contradicts the row %s", line)
		}
	}
}
