package disks

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// leader is a fake control process that is the leader and the only user of the Raft log.
type leader struct {
	localnode.Host
	t       *testing.T
	cluster *machines.Cluster
	// beforeApply runs once, between the proposer's checks and the next command.
	beforeApply func()
}

func (l *leader) Self() localnode.Self       { return localnode.Self{Node: "n1"} }
func (l *leader) Cluster() *machines.Cluster { return l.cluster }

func (l *leader) Current(context.Context) error { return nil }

func (l *leader) Apply(_ context.Context, c fsm.Command) (fsm.Result, error) {
	if f := l.beforeApply; f != nil {
		l.beforeApply = nil
		f()
	}
	b, err := fsm.Encode(c)
	if err == nil {
		err = l.cluster.Check(b, machines.Format, machines.Format)
	}
	if err != nil {
		return fsm.Result{}, err
	}
	r := l.cluster.ApplyEntry(l.cluster.Index()+1, b)
	return r, r.Err
}

// lab holds the router of a leader, and the router of a follower that forwards every request to it.
type lab struct {
	*leader
	here, there *httpapi.Router
	part        feature.Feature
	picture     func(context.Context) status.View
	leases      *lease.Table
	keys        *keyring.Ring
}

// tenants are the tenants of a lab, with the key of each one's token.
type tenants map[string]string

func (x tenants) Quota(name string) (int64, bool)      { return 0, x[name] != "" }
func (x tenants) ValidTenantKey(name, key string) bool { return x[name] == key }

// keyOf returns a distinct key for each text.
func keyOf(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// idOf returns the UUID of a volume of the lab.
func idOf(volume string) string { return uuid.NewSHA1(uuid.Nil, []byte(volume)).String() }

// newLab returns a cluster with the volumes db, logs, k8s.a and pve.a, and with the tenants k8s
// and pve, which own the last two. web1 and web2 have tokens, and the tenants manage the hosts k8s.1,
// k8s.2 and pve.1.
func newLab(t *testing.T) *lab {
	cluster, err := machines.New(zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	s := members.State{Name: "demo", Members: map[string]*members.Record{
		"n1": {Name: "n1", Index: 1, Status: members.Member, Incarnation: 1, Roles: members.Roles{Storage: true,
			Host: true}, InitiatorName: "iqn.2026-11.x:N1",
			Addresses: members.Addresses{ISCSI: []string{"192.0.2.1:3260"}}, Portals: []string{"192.0.2.9:3260"}},
		"n2": {Name: "n2", Index: 2, Status: members.Member, Incarnation: 1, Roles: members.Roles{Host: true},
			InitiatorName: "iqn.2026-11.x:n2"},
	}, Removed: map[string]*members.Tombstone{}}
	vol := storage.State{Volumes: map[string]*storage.Volume{}, Targets: map[string]*storage.Target{},
		Gone: map[string]*storage.Gone{}}
	for name, owner := range map[string]string{"db": "", "logs": "", "k8s.a": "k8s", "pve.a": "pve"} {
		id := idOf(name)
		identified, err := storage.NewIdentity(uuid.MustParse(id), bytes.NewReader(make([]byte, 64)))
		if err != nil {
			t.Fatal(err)
		}
		vol.Volumes[id] = &storage.Volume{Name: name, Owner: owner, State: storage.Ready, Identity: identified,
			Copies: []string{"n1"}, Config: replica.Config{UUID: id, Size: 1 << 20, BlockSize: 512, Epoch: 1,
				Primary: "n1", ISR: []string{"n1"}, Lineage: "l"}}
	}
	cluster.Read(func(v machines.View) {
		v.Storage.BindTenants(tenants{"k8s": keyOf("k8s"), "pve": keyOf("pve")})
		for _, m := range []struct {
			fsm.Machine
			state any
		}{{v.Members, s}, {v.Storage, vol}, {v.Settings, settings.State{Format: machines.Format, Values: map[string]*settings.Value{}}}} {
			b, err := json.Marshal(m.state)
			if err != nil {
				t.Fatal(err)
			}
			install, err := m.Restore(m.Version(), bytes.NewReader(b))
			if err != nil {
				t.Fatal(err)
			}
			install()
		}
	})

	l := &lab{leader: &leader{t: t, cluster: cluster}}
	base := localnode.Base{Host: l.leader, Config: config.Default(), Clock: env.Real{}, Log: zap.NewNop()}
	key, err := seal.New(strings.NewReader(strings.Repeat("k", 64)))
	if err != nil {
		t.Fatal(err)
	}
	keys := &keyring.Ring{Base: base, ID: identity.Keep(identity.Identity{Node: "n1", ClusterKey: key}, t.TempDir())}
	l.picture = func(context.Context) (p status.View) {
		cluster.Read(func(v machines.View) { p.Members, p.Storage = v.Members.State(), v.Storage.State() })
		p.Leases = l.leases.Leases()
		return p
	}
	l.leases = lease.NewTable(detect.Config{TTL: time.Hour}, env.Real{})
	p := New(feature.Deps{Base: base, Keys: keys, Table: l.leases, View: l.picture})
	l.part, l.keys = p, keys
	router := func(on func(bool, http.Handler) http.Handler) *httpapi.Router {
		rt := httpapi.NewRouter(func(r *http.Request, _ api.Who) (*http.Request, error) { return r, nil })
		rt.OnLeader = on
		p.Routes(rt)
		return rt
	}
	l.here = router(func(_ bool, h http.Handler) http.Handler { return h })
	l.there = router(func(bool, http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { // as node n2
			c := httpapi.Caller{ID: pki.Identity{Role: pki.Node, Name: "n2"}, Principal: httpapi.CallerOf(r.Context()).Principal}
			if c.Principal.Kind == api.KindRoot {
				c.Principal = api.Principal{Kind: api.KindRoot, Name: "n2", Role: api.RoleAdmin}
			}
			l.here.ServeHTTP(w, by(httptest.NewRequest(r.Method, r.URL.RequestURI(), r.Body), c))
		})
	})
	l.must(storage.HostSet{Name: "web1", Key: keyOf("web1")})
	l.must(storage.HostSet{Name: "web2", Key: keyOf("web2")})
	for _, name := range []string{"k8s.1", "k8s.2", "pve.1"} {
		l.must(storage.HostSet{Name: name, Key: keyOf(name), Tenant: name[:3]})
	}
	l.report(math.MaxUint64, false)
	return l
}

// must applies a command.
func (l *lab) must(c fsm.Command) {
	l.t.Helper()
	if _, err := l.Apply(l.t.Context(), c); err != nil {
		l.t.Fatal(err)
	}
}

// report renews the lease of n1, whose storage worker has applied index.
func (l *lab) report(index uint64, draining bool) {
	l.leases.RecordRenewal(lease.Renewal{Node: "n1", Incarnation: 1,
		Workers: map[string]api.Worker{string(ipc.Storage): {Index: index}},
		Volumes: []ipc.VolumeReport{{UUID: idOf("db"), Draining: draining}}}, 1, nil)
}

func by(r *http.Request, c httpapi.Caller) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), httpapi.KeyCaller, c))
}

// ask sends a request and decodes the response. code is the error code if the request is refused.
func ask[T any](t *testing.T, at *httpapi.Router, c httpapi.Caller, method, path string, in any) (out T, code api.Code,
	text string) {
	t.Helper()
	out, e := call[T](t.Context(), t, at, c, method, path, in)
	return out, e.Code, e.Message
}

// call sends a request and returns the response, or the error, which is zero after a success.
func call[T any](ctx context.Context, t *testing.T, at *httpapi.Router, c httpapi.Caller, method, path string,
	in any) (out T, _ api.Error) {
	t.Helper()
	b, err := json.Marshal(in)
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	at.ServeHTTP(w, by(httptest.NewRequestWithContext(ctx, method, path, bytes.NewReader(b)), c))
	b, err = io.ReadAll(w.Body)
	if err != nil {
		t.Fatal(err)
	}
	if w.Code >= 400 {
		var e api.ErrorBody
		if err := json.Unmarshal(b, &e); err != nil {
			t.Fatalf("%d: %s", w.Code, b)
		}
		return out, *e.Error
	}
	if err := json.Unmarshal(b, &out); err != nil {
		t.Fatal(err)
	}
	return out, api.Error{}
}

var (
	root = httpapi.Caller{Local: true, Principal: api.Principal{Kind: api.KindRoot, Name: "n1", Role: api.RoleAdmin}}
	web1 = hostCaller("web1", "web1", "")
	web2 = hostCaller("web2", "web2", "")
	k8s  = httpapi.Caller{Principal: api.Principal{Kind: api.KindTenant, Name: "k8s", Tenant: "k8s", Key: keyOf("k8s")}}
)

func hostCaller(name, token, tenant string) httpapi.Caller {
	return httpapi.Caller{Principal: api.Principal{Kind: api.KindHost, Name: name, Key: keyOf(token), Tenant: tenant}}
}

// A host receives everything that it needs to log in. The response is the same each time and from
// every node.
func TestGrants(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	db := api.DiskAttach{Volume: "db"}
	g, code, text := ask[api.DiskGrant](t, l.here, root, "POST", api.PathDisks, db)
	if code != "" {
		t.Fatal(code, text)
	}
	if g.Host != "n1" || g.Initiator != "iqn.2026-11.x:n1" || len(g.Secret) != 16 || len(g.Portals) != 2 ||
		g.Portals[1].Address != "192.0.2.9:3260" || g.Portals[0].Group != 1 ||
		!strings.HasSuffix(g.Target, ":demo.disk.db") || len(g.WWID) != 33 {
		t.Errorf("%+v", g)
	}
	again, _, _ := ask[api.DiskGrant](t, l.here, root, "POST", api.PathDisks, db)
	if again.Secret != g.Secret || again.Grant != g.Grant {
		t.Errorf("%+v, then %+v", g, again)
	}
	// sent to n2, which is not the leader
	for c, holder := range map[httpapi.Caller]string{web1: "another host", root: "n1"} {
		if _, code, text := ask[api.DiskGrant](t, l.there, c, "POST", api.PathDisks, db); code != api.CodeRefused ||
			!strings.Contains(text, holder+" has attached the disk") {
			t.Errorf("%v: %s %s", c, code, text)
		}
	}
	if _, code, text := ask[api.Done](t, l.there, web1, "DELETE", api.PathDisks+"/db/n1", nil); code != api.CodeDenied {
		t.Errorf("a host takes another's disk: %s %s", code, text)
	}
	if _, code, text := ask[api.Done](t, l.there, web1, "DELETE", api.PathDisks+"/db/-",
		nil); code != api.CodeNotFound {
		t.Errorf("a host gives back what it does not have: %s %s", code, text)
	}

	if _, code, text := ask[api.Done](t, l.here, root, "DELETE", api.PathDisks+"/db/-", nil); code != "" {
		t.Fatal(code, text)
	}
	g, code, text = ask[api.DiskGrant](t, l.there, web1, "POST", api.PathDisks, db)
	if code != "" || g.Host != "web1" || !strings.HasSuffix(g.Initiator, ":host.web1") || g.Secret == again.Secret {
		t.Errorf("%s %s %+v", code, text, g)
	}
	db.Held = true
	if h, _, _ := ask[api.DiskGrant](t, l.there, web1, "POST", api.PathDisks, db); h.Secret != g.Secret {
		t.Errorf("asked again: %+v", h)
	}
	if _, code, text := ask[api.DiskGrant](t, l.here, web2, "POST", api.PathDisks, db); code != api.CodeConflict ||
		!strings.Contains(text, "another host has attached it") {
		t.Errorf("who does not have it: %s %s", code, text)
	}
	all, _, _ := ask[api.List[api.Disk]](t, l.here, root, "GET", api.PathDisks, nil)
	if len(all.Items) != 1 || all.Items[0].Host != "web1" {
		t.Errorf("%+v", all)
	}
}

// A process attaches a disk under its own name. No other process is reported as having the disk or
// can detach it.
func TestServedGrants(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	for at, c := range map[*httpapi.Router]httpapi.Caller{l.here: root, l.there: web1} {
		q := api.DiskAttach{Volume: "db", Process: "a1"}
		g, code, text := ask[api.DiskGrant](t, at, c, "POST", api.PathDisks, q)
		if code != "" || g.Process != "a1" || !strings.HasSuffix(g.Target, ":demo.disk.db.a1") {
			t.Fatalf("%s %s %+v", code, text, g)
		}
		if all, _, _ := ask[api.List[api.Disk]](t, l.here, root, "GET", api.PathDisks, nil); len(all.Items) != 1 ||
			!all.Items[0].Served {
			t.Errorf("%+v", all)
		}
		q.Held = true
		if h, code, text := ask[api.DiskGrant](t, at, c, "POST", api.PathDisks, q); h.Secret != g.Secret {
			t.Errorf("asked again: %s %s", code, text)
		}
		q.Process = "b2"
		if _, code, _ := ask[api.DiskGrant](t, at, c, "POST", api.PathDisks, q); code != api.CodeConflict {
			t.Errorf("another program has it, too: %s", code)
		}
		if _, code, _ := ask[api.Done](t, at, c, "DELETE", api.PathDisks+"/db/-?process=b2", nil); code != api.CodeNotFound {
			t.Errorf("another program gives it back: %s", code)
		}
		q.Held, q.After = false, "a1"
		if h, code, text := ask[api.DiskGrant](t, at, c, "POST", api.PathDisks, q); h.Process != "b2" || h.Secret == g.Secret {
			t.Errorf("its successor: %s %s", code, text)
		}
		if _, code, text := ask[api.Done](t, at, c, "DELETE", api.PathDisks+"/db/-?process=b2", nil); code != "" {
			t.Errorf("it cannot be given back: %s %s", code, text)
		}
	}
}
