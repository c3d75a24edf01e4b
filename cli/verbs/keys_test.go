package verbs

import (
	"context"
	"encoding/json"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// The command waits until the cluster has its new keys, and prints which nodes it waits for and
// what to do.
func TestRotateKeys(t *testing.T) {
	t.Parallel()
	waits := api.KeyChange{Number: 3, Phase: "spread", Waiting: []api.KeyWait{{Node: "n2"}, {Node: "n3", Away: true}}}
	var asked atomic.Int32
	ann := api.Credential{ID: "a1", Kind: api.KindUser, Name: "ann", EndsWithRotation: true}
	waits.Ends = []api.Credential{ann}
	f := newFake(t, map[string]any{"POST /v1/cluster/keys": waits,
		"GET /v1/credentials": api.List[api.Credential]{Items: []api.Credential{ann, {Kind: api.KindTenant, Name: "k8s"}}},
		"GET /v1/cluster/keys": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			k := waits
			if asked.Add(1) > 1 {
				k = api.KeyChange{Number: 3, Phase: "done", Waiting: []api.KeyWait{}}
			}
			_ = json.NewEncoder(w).Encode(k)
		})})
	if r := f.run(t, "", "cluster", "rotate-keys"); r.code != 9 || len(f.requests()) != 1 ||
		f.requests()[0].Line != "GET /v1/credentials" || !strings.Contains(r.err, "ann") || strings.Contains(r.err, "k8s") ||
		!strings.Contains(r.err, "administrator certificates") {
		t.Errorf("nobody confirmed it: exit %d, %s", r.code, r.err)
	}
	r := f.run(t, "", "cluster", "rotate-keys", "--yes", "--without", "n4,n5")
	if r.code != 0 || !strings.Contains(r.out, "has new keys") || strings.Count(r.err, "waiting for offline nodes: n3") != 1 ||
		!strings.Contains(r.err, "clusteradm user certificate ann DIR") {
		t.Errorf("exit %d, printed\n%s%s", r.code, r.out, r.err)
	}
	if got := f.requests()[2].Body["without"]; len(got.([]any)) != 2 {
		t.Errorf("sent %v", got)
	}

	f = newFake(t, map[string]any{"POST /v1/cluster/keys": waits, "GET /v1/cluster/keys": waits})
	r = f.run(t, "", "cluster", "rotate-keys", "--yes", "--timeout", "700ms")
	if r.code != 6 || !strings.Contains(r.err, "it is waiting for n2, n3 (offline)") ||
		!strings.Contains(r.err, "rotate-keys --without n3\n") {
		t.Errorf("exit %d: %s", r.code, r.err)
	}
}

// An administrator's directory works with --certs. The key is generated locally and never sent.
func TestAdministratorsCertificate(t *testing.T) {
	t.Parallel()
	ca, err := pki.NewCA("3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10", now)
	if err != nil {
		t.Fatal(err)
	}
	f := newFake(t, map[string]any{"POST /v1/cluster/admin-certs": http.HandlerFunc(nil)})
	f.answers["POST /v1/cluster/admin-certs"] = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		got := f.requests()
		cert, err := ca.SignCSR([]byte(got[len(got)-1].Body["csr"].(string)),
			pki.Identity{Cluster: ca.Cluster, Role: pki.Admin, Name: "alice"}, now)
		if err != nil {
			t.Error(err)
		}
		_ = json.NewEncoder(w).Encode(api.Certificate{Name: "alice", Ends: now, Cert: string(cert),
			CAs: string(pki.EncodeCAs(ca.Cert))})
	})
	dir := filepath.Join(t.TempDir(), "alice")
	if r := f.run(t, "", "cluster", "certificate", "alice", dir); r.code != 0 || !strings.Contains(r.out, dir) {
		t.Fatalf("exit %d: %s%s", r.code, r.out, r.err)
	}
	if files, err := pki.LoadFiles(dir); err != nil || files.ID.Role != pki.Admin || files.ID.Name != "alice" {
		t.Errorf("%v", err)
	}
	for _, q := range f.requests() {
		if b, _ := json.Marshal(q.Body); strings.Contains(string(b), "PRIVATE KEY") {
			t.Error("the key was sent")
		}
	}
	if r := f.run(t, "", "cluster", "certificate", "bob", dir); r.code != 4 || len(f.requests()) != 1 {
		t.Errorf("over alice's folder: exit %d, %s", r.code, r.err)
	}
}

// The request invalidates the host's previous token, so an interrupt must not lose the new one.
func TestInterruptedHostTokenIsWritten(t *testing.T) {
	t.Parallel()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	f := newFake(t, map[string]any{"POST /v1/hosts": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		interrupt()
		select {
		case <-r.Context().Done():
		case <-time.After(200 * time.Millisecond): // a client that gives up has closed the connection by now
			_ = json.NewEncoder(w).Encode(api.HostToken{Name: "web1", Addresses: []string{"192.0.2.1:7420"}})
		}
	})})
	file := filepath.Join(t.TempDir(), "web1.token")
	var out strings.Builder
	code := Run(ctx, "clusteradm", []string{"--socket", f.socket, "host", "token", "create", "web1", file},
		IO{Out: &out, Err: &out})
	if got, err := token.Read(file); code != 0 || err != nil || got.Key == "" {
		t.Errorf("exit %d, %v: %s", code, err, &out)
	}
}

// A token replaces the one that the host boots with only after the cluster has accepted it.
func TestTokenIsKeptOnlyAfterItWorked(t *testing.T) {
	t.Parallel()
	ca, err := pki.NewCA("3f0e9c3a-7a51-4c1e-9a53-0c5d9b8e2f10", now)
	if err != nil {
		t.Fatal(err)
	}
	cert, key, err := ca.Issue(pki.Host, "web1", now)
	if err != nil {
		t.Fatal(err)
	}
	client, err := token.Dial(api.HostToken{Name: "web1", Addresses: []string{"192.0.2.1:7420"},
		Cert: string(cert), Key: string(key), CAs: string(pki.EncodeCAs(ca.Cert))}, nil)
	if err != nil {
		t.Fatal(err)
	}
	for works, answers := range map[bool]map[string]any{false: {}, true: {"POST /v1/disks": api.DiskGrant{}}} {
		daemon := api.Dial(newFake(t, answers).socket)
		k := keepsToken{hostdisk.Through(daemon), client, filepath.Join(t.TempDir(), "host.json")}
		_, attachErr := k.Attach(t.Context(), api.DiskAttach{Volume: "db"})
		daemon.Close()
		if _, err := token.Read(k.file); (attachErr == nil) != works || (err == nil) != works {
			t.Errorf("the token works: %t; attach: %v; kept token: %v", works, attachErr, err)
		}
	}
}
