package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// dialToken returns a client for a token file, and stores the token's updates in the file.
func dialToken(t *testing.T, file string) *token.Client {
	t.Helper()
	stored, err := token.Read(file)
	if err != nil {
		t.Fatal(err)
	}
	c, err := token.Dial(stored, func(next api.HostToken) {
		if err := token.Write(file, next); err != nil {
			t.Error(err)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func dialUser(t *testing.T, dir string, n *cluster.Node) *api.Client {
	t.Helper()
	f, err := pki.LoadFiles(dir)
	if err != nil {
		t.Fatal(err)
	}
	c := api.DialTLS(n.IP+":7420", f.ClientTLS(time.Now, pki.Want{Role: pki.Node}))
	t.Cleanup(c.Close)
	return c
}

// expectSelf fails unless the client is accepted, or is denied for the reason want if that is set.
func expectSelf(t *testing.T, what string, c *api.Client, want api.Reason) {
	t.Helper()
	_, err := retryIfUnknown(t, func(ctx context.Context) (api.Self, error) { return api.Get[api.Self](ctx, c, api.PathSelf) })
	if want == "" && err != nil || want != "" && (err == nil || api.AsError(err).Reason != want) {
		t.Fatalf("%s: got %v, want the reason %q", what, err, want)
	}
}

func loginWithGrant(ctx context.Context, g api.DiskGrant) error {
	s, err := initiator.Login(ctx, g.Portals[0].Address, g.Target, initiator.Config{InitiatorName: g.Initiator,
		CHAP: &iscsi.CHAPCredentials{User: g.User, Secret: []byte(g.Secret)}})
	if err == nil {
		_ = s.Close()
	}
	return err
}

// TestCredentialLifecycle follows the credentials of a user, a host and a tenant through expiry,
// renewal, two key rotations, the loss of a node, and revocation.
func TestCredentialLifecycle(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("wan"))
	wall := adjustableClocks(t, c.Nodes...)
	c.Up()
	ctx := t.Context()
	n1, n2 := c.Nodes[0], c.Nodes[1]
	file := func(name string) string { return filepath.Join(c.Dir, name) }
	admOn(t, n1, "volume", "create", "www", "--size", "4M", "--node", "n2")
	admOn(t, n1, "host", "token", "create", "web1", file("web1"), "--volume", "www", "--valid", "100d")
	admOn(t, n1, "tenant", "create", "k8s", file("k8s"), "--quota", "1G")
	admOn(t, n1, "user", "create", "ann", file("ann"), "--role", "viewer")
	host, ann := dialToken(t, file("web1")), dialUser(t, file("ann"), n2)
	grant, err := api.Post[api.DiskGrant](ctx, host.Client, api.PathDisks, api.DiskAttach{Volume: "www"})
	if err != nil {
		t.Fatal(err)
	}

	if _, err := api.Post[api.HostToken](ctx, n1.API(), api.PathHosts,
		json.RawMessage(`{"name":"web2","volumes":[]}`)); err == nil ||
		!strings.Contains(err.Error(), "volumes is empty") {
		t.Errorf("a token for an empty list of volumes: %v", err)
	}

	t.Log("status warns before the token expires, and its command renews the token")
	problem := func(code api.ProblemCode) (p api.Problem) {
		c.Wait("status reports "+string(code), time.Minute, func() (bool, string) {
			s, err := n1.Status()
			i := slices.IndexFunc(s.Problems, func(p api.Problem) bool {
				return p.Code == code && strings.Contains(p.What, "host web1 ")
			})
			if i >= 0 {
				p = s.Problems[i]
			}
			return i >= 0, fmt.Sprint(err, cluster.JSON(s.Problems))
		})
		return p
	}
	const day = 24 * time.Hour
	wall(80*day, c.Nodes...)
	problem(api.ProblemCredentialExpiring)
	expectSelf(t, "a token that expires soon", host.Client, "")
	wall(101*day, c.Nodes...)
	renewal := problem(api.ProblemCredentialExpired).Command
	expectSelf(t, "an expired token", host.Client, api.ReasonExpired)
	if out, err := n1.Command(ctx, renewal); err != nil {
		t.Fatal(out)
	}
	expectSelf(t, "a renewed token", host.Client, "")

	t.Log("tokens survive key rotations, and the certificates of users do not")
	first, err := os.ReadFile(file("k8s"))
	if err != nil {
		t.Fatal(err)
	}
	for round := range 2 {
		k := rotateKeys(t, c, n1, api.RotateKeys{})
		if round == 0 && (len(k.Ends) != 1 || k.Ends[0].Name != "ann") || round == 1 && len(k.Ends) != 0 {
			t.Errorf("rotation %d ends %+v", round, k.Ends)
		}
		waitKeys(t, c, n1, "the rotation is done", done)
	}
	c.Wait("every node has dropped the old authorities", time.Minute, func() (bool, string) {
		return !slices.ContainsFunc(c.Nodes, func(n *cluster.Node) bool { return len(certificates(t, n).Others) > 0 }), ""
	})
	host, tenant := dialToken(t, file("web1")), dialToken(t, file("k8s"))
	expectSelf(t, "a host after two rotations", host.Client, "")
	expectSelf(t, "a tenant after two rotations", tenant.Client, "")
	if now, err := token.Read(file("k8s")); err != nil || now.CAs != string(pki.EncodeCAs(certificates(t, n1).CA)) {
		t.Errorf("the token does not trust exactly the new authority: %v\nbefore: %s", err, first)
	}
	if _, err := api.Get[api.Self](ctx, ann, api.PathSelf); err == nil || api.AsError(err).Code != api.CodeDenied {
		t.Errorf("a user after the rotation: %v", err)
	}

	t.Log("a revocation closes the event stream of that certificate alone")
	admOn(t, n1, "user", "certificate", "ann", file("ann2"))
	var third api.Certificate
	if err := json.Unmarshal(admOn(t, n1, "user", "certificate", "ann", file("ann3"), "-o", "json"), &third); err != nil {
		t.Fatal(err)
	}
	opened, closed := make(chan struct{}), make(chan error, 1)
	stream, open := dialUser(t, file("ann3"), n2), sync.OnceFunc(func() { close(opened) })
	go func() { closed <- stream.Events(ctx, func(api.Event) error { open(); return nil }) }()
	select {
	case <-opened:
	case err := <-closed:
		t.Fatalf("the event stream did not open: %v", err)
	}
	admOn(t, n1, "credential", "revoke", third.Credential)
	select {
	case err := <-closed:
		t.Log("the event stream has ended:", err)
	case <-time.After(time.Minute):
		t.Fatal("the event stream of a revoked certificate is still open")
	}
	expectSelf(t, "a revoked certificate", stream, api.ReasonRevoked)
	expectSelf(t, "the user's other certificate", dialUser(t, file("ann2"), n2), "")

	t.Log("a token's client skips a node that is down")
	n1.Kill()
	host = dialToken(t, file("web1"))
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.DiskGrant, error) {
		return api.Post[api.DiskGrant](ctx, host.Client, api.PathDisks, api.DiskAttach{Volume: "www", Held: true})
	}); err != nil {
		t.Fatal(err)
	}

	t.Log("revoking a host ends the CHAP secret that it has fetched")
	c.Wait("the host logs in", time.Minute, func() (bool, string) {
		err := loginWithGrant(ctx, grant)
		return err == nil, fmt.Sprint(err)
	})
	admOn(t, n2, "host", "token", "revoke", "web1", "--yes")
	expectSelf(t, "a revoked token", host.Client, api.ReasonRevoked)
	c.Wait("the secret no longer logs in", time.Minute, func() (bool, string) { return loginWithGrant(ctx, grant) != nil, "" })
}

// TestAuditThroughFailures checks that an entry names the client of a follower, and that the entry
// of a request without quorum arrives when the quorum is back.
func TestAuditThroughFailures(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	leader := c.Leader()
	others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *cluster.Node) bool { return n == leader })
	follower := others[0]
	dir := filepath.Join(c.Dir, "otto")
	admOn(t, leader, "user", "create", "otto", dir, "--role", "operator")
	otto := dialUser(t, dir, follower)
	if _, err := retryIfUnknown(t, func(ctx context.Context) (api.Target, error) {
		return api.Post[api.Target](ctx, otto, api.PathTargets, api.TargetCreate{Name: "first"})
	}); err != nil && api.AsError(err).Code != api.CodeExists {
		t.Fatal(err)
	}
	if _, err := api.Delete(t.Context(), otto, api.PathVolumes+"/v"); api.AsError(err).Reason != api.ReasonRole {
		t.Fatalf("an operator deletes a volume: %v", err)
	}

	leader.Replace()
	others[1].Replace()
	_, err := api.Post[api.Target](t.Context(), otto, api.PathTargets, api.TargetCreate{Name: "second"})
	if err == nil {
		t.Fatal("a change succeeded without quorum")
	}
	leader.Start()
	others[1].Start()

	want := []string{
		`"name":"first"`, "otto DELETE /v1/volumes/v  denied", `"name":"second"`, " " + string(api.AsError(err).Code) + "\n",
	}
	c.Wait("the audit log is complete", time.Minute, func() (bool, string) {
		l, err := api.Get[api.List[api.AuditEntry]](t.Context(), leader.API(), api.PathAudit+"?principal=otto")
		var text strings.Builder
		for _, e := range l.Items {
			if e.Node != follower.Name || e.Credential == "" || !strings.HasPrefix(e.Address, "127.") {
				t.Fatalf("the entry does not say where the request came from: %+v", e)
			}
			fmt.Fprintf(&text, "%s %s %s %s %s\n", e.Name, e.Method, e.Path, e.Request, e.Result)
		}
		missing := func(s string) bool { return !strings.Contains(text.String(), s) }
		return !slices.ContainsFunc(want, missing) && strings.Count(text.String(), "DELETE") == 1, fmt.Sprint(err, text.String())
	})
}
