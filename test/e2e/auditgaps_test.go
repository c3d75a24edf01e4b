package e2e

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// TestAuditRecordsTheRightRequests checks the requests that the audit log could miss, report
// wrongly, or be filled with.
func TestAuditRecordsTheRightRequests(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	n, ctx := c.Nodes[0], t.Context()
	user := func(name, role string) *api.Client {
		admOn(t, n, "user", "create", name, filepath.Join(c.Dir, name), "--role", role)
		return dialUser(t, filepath.Join(c.Dir, name), n)
	}
	// entries returns the whole log, after a new entry has shown that all earlier ones have arrived.
	entries := func(marker string) []api.AuditEntry {
		admOn(t, n, "target", "create", marker)
		var l api.List[api.AuditEntry]
		c.Wait("the audit log is complete", time.Minute, func() (bool, string) {
			var err error
			l, err = api.Get[api.List[api.AuditEntry]](ctx, n.API(), api.PathAudit+"?limit=10000")
			return err == nil && strings.Contains(l.Items[len(l.Items)-1].Request, marker), fmt.Sprint(err)
		})
		return l.Items
	}
	has := func(marker string, match func(api.AuditEntry) bool) bool {
		return slices.ContainsFunc(entries(marker), match)
	}

	// Only denied requests are kept apart from the changes of users, and limited in number.
	viewer := user("vera", "viewer")
	if _, err := api.Get[api.ClusterConfExport](ctx, viewer, api.PathClusterConf+"?secrets=0"); err != nil {
		t.Fatal(err)
	}
	if err := viewer.Do(ctx, http.MethodGet, api.PathClusterConf+"?secrets=1&x="+strings.Repeat("x", 5000), nil,
		nil); err == nil ||
		api.AsError(err).Reason != api.ReasonRole {
		t.Errorf("a viewer's request for secrets is not denied before everything else: %v", err)
	}
	if has("first", func(e api.AuditEntry) bool { return e.Name == "vera" && e.Result != string(api.CodeDenied) }) {
		t.Error("a viewer's read displaces the changes of users in the audit log")
	}
	if _, err := api.Post[api.Volume](ctx, viewer, api.PathVolumes, api.VolumeCreate{Name: "payroll"}); err == nil ||
		!has("denied", func(e api.AuditEntry) bool { return e.Name == "vera" && strings.Contains(e.Request, "payroll") }) {
		t.Errorf("the entry of a denied request does not name its object: %v", err)
	}

	operator := user("otto", "operator")
	admOn(t, n, "volume", "create", "www", "--size", "4M")
	admOn(t, n, "host", "token", "create", "web1", filepath.Join(c.Dir, "web1"), "--volume", "www")
	host := dialToken(t, filepath.Join(c.Dir, "web1"))
	for _, held := range []bool{false, true} {
		if _, err := api.Post[api.DiskGrant](ctx, host.Client, api.PathDisks,
			api.DiskAttach{Volume: "www", Held: held}); err != nil {
			t.Fatal(err)
		}
	}
	g, err := api.Post[api.DiskGrant](ctx, operator, api.PathDisks, api.DiskAttach{Volume: "www", Host: "web1", Held: true})
	if err != nil || g.Secret == "" {
		t.Fatalf("an operator fetches the grant of a host: %v", err)
	}
	if !has("second", func(e api.AuditEntry) bool { return e.Name == "otto" && e.Path == api.PathDisks }) {
		t.Error("an operator has fetched the CHAP secret of a host without an audit entry")
	}
	if has("third", func(e api.AuditEntry) bool { return e.Name == "web1" && strings.Contains(e.Request, `"held":true`) }) {
		t.Error("the polling of a host is in the audit log")
	}

	// The server responds to an unclean path with a redirect, and changes nothing.
	_, _ = api.Delete(ctx, n.API(), "/v1//volumes/missing")
	if has("fourth", func(e api.AuditEntry) bool { return e.Method == http.MethodDelete && e.Result == api.AuditOK }) {
		t.Error("the audit log reports a deletion that did not happen")
	}

	// The token stays valid if it is given in place of its ID, and every viewer reads the log.
	join, err := api.Post[api.Token](ctx, n.API(), api.PathTokens, api.TokenCreate{TTL: time.Hour, Uses: 1})
	if err != nil || join.Secret == "" {
		t.Fatalf("create a join token: %v", err)
	}
	_, _ = api.Delete(ctx, n.API(), api.PathTokens+"/"+join.Secret)
	_, _ = api.Post[api.Target](ctx, n.API(), api.PathTargets, api.TargetCreate{Name: "! " + join.Secret})
	if has("fifth", func(e api.AuditEntry) bool { return strings.Contains(e.Path+e.Request, join.Secret) }) {
		t.Error("a valid join token is in the audit log")
	}
}

// TestFenceOptionFromFileIsSecret checks an option whose name does not show that it is a secret.
func TestFenceOptionFromFileIsSecret(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	n := c.Nodes[0]
	admOn(t, n, "fence", "device", "add", "bmc", "fence_ipmilan", "--set", "ip="+c.Spare(),
		"--secret-file", "login="+writeTemp(t, "hush"))
	changed := strings.Replace(string(admOn(t, n, "config", "export")), `agent="fence_ipmilan"`,
		`agent="fence_ipmilan" lanplus="1"`, 1)
	for _, args := range [][]string{
		{"fence", "device", "list", "-o", "json"},
		{"config", "export"},
		{"config", "import", writeTemp(t, changed)},
		{"fence", "device", "list", "-o", "json"},
	} {
		if out := string(admOn(t, n, args...)); strings.Contains(out, "hush") {
			t.Errorf("%q shows the secret:\n%s", args, out)
		}
	}
	if out := string(admOn(t, n, "config", "export", "--secrets")); !strings.Contains(out, `username="hush"`) ||
		!strings.Contains(out, "lanplus") {
		t.Errorf("the device has lost its secret, or the import has changed nothing:\n%s", out)
	}
}

// TestFenceOptionFromFileWithAnOldLeader checks that a new clusteradm still works with an old cluster.
func TestFenceOptionFromFileWithAnOldLeader(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Soak) // it runs an older release
	old := release.Find(t, "0.2.0").Bin(t)
	cluster.Bin(t) // compile now, so that no deadline below includes the compilation
	c := cluster.New(t, 1, cluster.Profile("wan"))
	n := c.Nodes[0]
	n.Programs = old
	n.UseRealBootID()
	c.Up()
	n.Programs = "" // the new clusteradm talks to the old clusterd
	admOn(t, n, "fence", "device", "add", "bmc", "fence_ipmilan", "--set", "ip="+c.Spare(),
		"--secret-file", "username="+writeTemp(t, "ann"))
	if out := string(admOn(t, n, "config", "export", "--secrets")); !strings.Contains(out, `username="ann"`) {
		t.Errorf("the device lacks the option:\n%s", out)
	}
}
