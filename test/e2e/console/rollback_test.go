package console

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pquerna/otp/totp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// addSecondFactor adds a second factor to the browser's user. It returns a function that computes
// the code of the next time step, which the user has not used yet.
func addSecondFactor(b *browser) (nextCode func() string) {
	b.t.Helper()
	secret := decode[fields](b.post("/v1/web/totp/begin", nil))["secret"].(string)
	codeIn := func(d time.Duration) string {
		code, err := totp.GenerateCode(secret, time.Now().Add(d))
		if err != nil {
			b.t.Fatal(err)
		}
		return code
	}
	b.post("/v1/web/totp/enable", fields{"secret": secret, "code": codeIn(0)}).ok()
	return func() string { return codeIn(30 * time.Second) }
}

func awaitConsole(c *cluster.Cluster, n *cluster.Node) {
	c.Wait("the console of "+n.Name, patience, func() (bool, string) { return served(n) != "", "" })
}

func TestRestoreRevivesNoSessionOrLink(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	n, dir := c.Nodes[0], t.TempDir()
	ann := newUser(t, n, "ann", api.RoleAdmin)
	nextCode := addSecondFactor(ann)
	_, token := newLink(t, n, "--valid 7d")
	if err := os.WriteFile(dir+"/phrase", []byte(password), 0o600); err != nil {
		t.Fatal(err)
	}
	file := dir + "/saved --passphrase-file " + dir + "/phrase"
	adm(t, n, "cluster save "+file)

	newBrowser(t, n).post("/v1/web/enter", fields{"token": token, "name": "bob", "password": password}).ok()
	adm(t, n, "web user logout ann")
	n.Stop()
	if err := os.RemoveAll(filepath.Join(n.Dir, "data", "raft")); err != nil {
		t.Fatal(err)
	}
	n.Start()
	adm(t, n, "init --timeout 50s --restore "+file)
	awaitConsole(c, n)

	ann.client.CloseIdleConnections()
	ann.get(api.PathNodes).refused(http.StatusUnauthorized, api.ReasonNoSession)
	ann.post("/v1/web/enter", fields{"token": token, "name": "eve", "password": password}).
		refused(http.StatusForbidden, api.ReasonLinkInvalid)
	ann.login("ann", password, nextCode()).ok()
}

// After a crash, a node without quorum has only its last Raft snapshot, which may be months old.
func TestOldSnapshotRevivesNoLogin(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n := c.Nodes[2]
	newUser(t, n, "ann", api.RoleAdmin)
	n.Replace() // takes a snapshot
	n.Start()
	awaitConsole(c, n)
	c.Wait("the removal", patience, func() (bool, string) {
		out, err := c.Nodes[0].Command(t.Context(), "clusteradm user remove ann")
		return err == nil, out
	})
	c.Wait(n.Name+" has applied the removal", patience, func() (bool, string) {
		r := newBrowser(t, n).login("ann", password, "")
		return r.err.Reason == api.ReasonLoginFailed, r.String()
	})
	for _, each := range c.Nodes {
		each.Kill()
	}
	c.Wait("the worker exits", patience, func() (bool, string) { return served(n) == "", "" })

	n.Start()
	c.Wait("the node decides about its console", patience, func() (bool, string) {
		return served(n) != "" || strings.Contains(adm(t, n, "web status"), "failed"), ""
	})
	if served(n) != "" {
		t.Fatalf("the node serves its old snapshot: %v", newBrowser(t, n).login("ann", password, ""))
	}
	c.Nodes[0].Start()
	awaitConsole(c, n)
	newBrowser(t, n).login("ann", password, "").refused(http.StatusForbidden, api.ReasonLoginFailed)
}

func TestSessionsWithoutQuorum(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n, other := c.Nodes[0], c.Nodes[1]
	nextCode := addSecondFactor(newUser(t, n, "ann", api.RoleAdmin))
	bob := newUser(t, n, "bob", api.RoleViewer)
	c.Wait("all consoles", patience, func() (bool, string) {
		out := adm(t, n, "web status")
		return strings.Count(out, "serving") == 3, out
	})
	c.Nodes[2].Kill()
	other.Kill()

	t.Run("status does not claim that dead nodes serve", func(t *testing.T) {
		c.For(t)
		c.Wait("one console", 20*time.Second, func() (bool, string) {
			out := adm(t, n, "web status")
			return strings.Count(out, "serving") == 1, out
		})
	})
	t.Run("a logout ends the streams of the other tabs", func(t *testing.T) {
		b := &browser{t, n, bob.client}
		stream := b.stream(api.PathEvents)
		b.post("/v1/web/logout", nil).ok()
		awaitEnd(t, stream)
	})

	// A code that was accepted without quorum is recorded when its session is.
	ann, code := newBrowser(t, n), nextCode()
	if s := decode[api.WebSession](ann.login("ann", password, code)); s.Locked != api.WebLockNoQuorum {
		t.Fatalf("the session is %+v", s)
	}
	other.Start()
	c.Wait("unlock", patience, func() (bool, string) {
		r := ann.post("/v1/web/unlock", fields{"password": password})
		return r.StatusCode == http.StatusOK, r.String()
	})
	awaitConsole(c, other)
	c.Wait("the other node knows the session", patience, func() (bool, string) {
		l, err := api.Get[api.List[api.WebLogin]](t.Context(), other.API(), api.PathWebSessions)
		return err == nil && !l.Stale, fmt.Sprint(err)
	})
	newBrowser(t, other).login("ann", password, code).refused(http.StatusForbidden, api.ReasonLoginFailed)
}
