package console

import (
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pquerna/otp/totp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestLinksAndPasswords(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	n := c.Nodes[0]
	enter := func(b *browser, token, name, password string) response {
		return b.post("/v1/web/enter", fields{"token": token, "name": name, "password": password})
	}

	// Invalid input does not use up the link.
	_, token := newLink(t, n, "")
	ann := newBrowser(t, n)
	enter(ann, token, "ann", "too short").refused(http.StatusBadRequest, "")
	enter(ann, token, "<b>", password).refused(http.StatusBadRequest, "")
	if s := decode[api.WebSession](enter(ann, token, "Ann ", password)); s.User != "ann" || s.Role != api.RoleAdmin ||
		s.Locked != "" {
		t.Errorf("the first session is %+v", s)
	}
	other := newBrowser(t, n)
	enter(other, token, "eve", password).refused(http.StatusForbidden, api.ReasonLinkInvalid)
	short, token := newLink(t, n, "--valid 1s")
	time.Sleep(time.Until(short.Expires))
	enter(other, token, "eve", password).refused(http.StatusForbidden, api.ReasonLinkInvalid)

	// A link for a new user cannot take over an existing one.
	ann.post(api.PathWebLinks, fields{"user": "ann", "role": "admin"}).refused(http.StatusConflict, "")
	_, token = newLink(t, n, "--role viewer")
	enter(other, token, "ann", password).refused(http.StatusConflict, "")
	other.login("eve", password, "").refused(http.StatusForbidden, api.ReasonLoginFailed)
	other.login("ann", password+"!", "").refused(http.StatusForbidden, api.ReasonLoginFailed)
	other.login("ann", password, "").ok()

	// A new password closes the other sessions.
	ann.post("/v1/web/password", fields{"password": "wrong", "new_password": password + "2"}).
		refused(http.StatusForbidden, api.ReasonLoginFailed)
	ann.post("/v1/web/password", fields{"password": password, "new_password": password + "2"}).ok()
	other.get(api.PathNodes).refused(http.StatusUnauthorized, api.ReasonNoSession)
	_, replaced := newLink(t, n, "--user ann")
	_, token = newLink(t, n, "--user ann")
	enter(other, replaced, "", password).refused(http.StatusForbidden, api.ReasonLinkInvalid)
	enter(other, token, "", password).ok()
	ann.get(api.PathNodes).refused(http.StatusUnauthorized, api.ReasonNoSession)

	id := decode[api.WebSession](ann.login("ann", password, "")).ID
	adm(t, n, "web user close-session "+id)
	ann.get(api.PathNodes).refused(http.StatusUnauthorized, api.ReasonNoSession)
	other.post("/v1/web/logout", nil).ok()
	if l, err := api.Get[api.List[api.WebLogin]](t.Context(), n.API(), api.PathWebSessions); err != nil || len(l.Items) != 0 {
		t.Errorf("sessions remain: %v, %v", l.Items, err)
	}
	log := awaitAudit(t, c, n, "the logout", func(e api.AuditEntry) bool { return e.Path == "/v1/web/logout" && e.Name == "ann" })
	for _, secret := range []string{password, token} {
		if strings.Contains(log+n.Logs(), secret) {
			t.Errorf("a log has the secret %q", secret)
		}
	}
}

func TestGuessingIsSlowedButNeverLocks(t *testing.T) {
	t.Parallel()
	n := cluster.New(t, 1).Up().Nodes[0]
	ann := newUser(t, n, "ann", api.RoleAdmin)
	for range 5 {
		ann.login("ann", "a wrong password", "").refused(http.StatusForbidden, api.ReasonLoginFailed)
	}
	began := time.Now()
	ann.login("ann", password, "").ok()
	if took := time.Since(began); took < time.Second {
		t.Errorf("the login after five failures took only %v", took)
	}
	if events := ann.get(api.PathEvents + "?follow=0").ok(); !strings.Contains(string(events.body), "web.login-failed") {
		t.Errorf("the failures are not among the events: %v", events)
	}
}

func TestSecondFactorAndKeyRotation(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	n := c.Nodes[0]
	ann := newUser(t, n, "ann", api.RoleViewer)
	secret := decode[fields](ann.post("/v1/web/totp/begin", nil))["secret"].(string)
	codeIn := func(d time.Duration) string {
		code, err := totp.GenerateCode(secret, time.Now().Add(d))
		if err != nil {
			t.Fatal(err)
		}
		return code
	}
	ann.post("/v1/web/totp/enable", fields{"secret": secret, "code": "x"}).refused(http.StatusForbidden, api.ReasonLoginFailed)
	first := codeIn(0)
	if s := decode[api.WebSession](ann.post("/v1/web/totp/enable", fields{"secret": secret, "code": first})); !s.TOTP {
		t.Errorf("the session is %+v", s)
	}
	session := ann.get(api.PathWebSession).ok()
	cookies := ann.client.Jar.Cookies(session.Request.URL)
	if len(cookies) != 1 {
		t.Fatalf("the browser has %d cookies", len(cookies))
	}
	for _, hidden := range []string{password, secret, cookies[0].Value} {
		if strings.Contains(string(session.body), hidden) {
			t.Errorf("the session's document has the secret %q", hidden)
		}
	}

	// A key rotation closes the sessions, invalidates the links, and reseals the secret.
	_, token := newLink(t, n, "")
	adm(t, n, "cluster rotate-keys --yes")
	ann.get(api.PathNodes).refused(http.StatusUnauthorized, api.ReasonNoSession)
	ann.post("/v1/web/link", fields{"token": token}).refused(http.StatusForbidden, api.ReasonLinkInvalid)
	ann.login("ann", password, "").refused(http.StatusForbidden, api.ReasonCodeRequired)
	ann.login("ann", password, first).refused(http.StatusForbidden, api.ReasonLoginFailed)
	next := codeIn(30 * time.Second)
	ann.login("ann", "a wrong password", next).refused(http.StatusForbidden, api.ReasonLoginFailed)
	ann.login("ann", password, next).ok()
	newBrowser(t, n).login("ann", password, next).refused(http.StatusForbidden, api.ReasonLoginFailed)

	// A link replaces the password, but not the second factor.
	_, token = newLink(t, n, "--user ann")
	ann.post("/v1/web/enter", fields{"token": token, "password": password}).refused(http.StatusForbidden, api.ReasonCodeRequired)
	adm(t, n, "web user reset-totp ann")
	ann.login("ann", password, "").ok()
}

func TestIdleSessionOnlyReads(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1, cluster.Config("[web]\nidle = \"3s\"")).Up()
	ann := newUser(t, c.Nodes[0], "ann", api.RoleAdmin)
	c.Wait("the session is locked although its page keeps reading", patience, func() (bool, string) {
		s := decode[api.WebSession](ann.get(api.PathWebSession))
		return s.Locked == api.WebLockIdle, cluster.JSON(s)
	})
	ann.post("/v1/web/touch", nil).ok()
	ann.get(api.PathVolumes).ok()
	ann.post(api.PathTargets, fields{"name": "t"}).refused(http.StatusForbidden, api.ReasonPasswordRequired)
	ann.post("/v1/web/totp/begin", nil).refused(http.StatusForbidden, api.ReasonPasswordRequired)
	ann.post("/v1/web/unlock", fields{"password": "wrong"}).refused(http.StatusForbidden, api.ReasonLoginFailed)
	c.Wait("the password unlocks the session", patience, func() (bool, string) {
		ann.post("/v1/web/unlock", fields{"password": password}).ok()
		r := ann.post(api.PathTargets, fields{"name": "t"})
		return r.StatusCode == http.StatusOK, r.String()
	})
}

// TestEveryRoute requests every route without a session, and every change as a viewer.
func TestEveryRoute(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 1).Up()
	n := c.Nodes[0]
	ann, vera, anonymous := newUser(t, n, "ann", api.RoleAdmin), newUser(t, n, "vera", api.RoleViewer), newBrowser(t, n)
	for _, r := range api.Routes {
		if !strings.HasPrefix(r.Path, "/v1/") {
			continue
		}
		path := strings.NewReplacer("{", "", "}", "").Replace(r.Path)
		anonymous.do(r.Method, path, nil, "Cookie", "__Host-blockhouse=guess").refused(http.StatusUnauthorized,
			api.ReasonNoSession)
		switch {
		case r.Who == api.ForRoot || r.Who == api.ForOwner:
			ann.do(r.Method, path, nil).refused(http.StatusForbidden, api.ReasonNotForBrowsers)
		case r.Method != http.MethodGet:
			vera.do(r.Method, path, nil).refused(http.StatusForbidden, api.ReasonRole)
		}
	}
	for _, path := range []string{api.PathSave, api.PathCertificate, api.PathUsers, api.PathUsers + "/ann/certificates"} {
		ann.post(path, nil).refused(http.StatusForbidden, api.ReasonNotForBrowsers)
	}
	ann.post(api.PathUsers+"/ann", fields{"role": "viewer"}).refused(http.StatusForbidden, api.ReasonNotForBrowsers)
	ann.do(http.MethodDelete, api.PathUsers+"/ann", nil, api.HeaderConfirm, "ann").refused(http.StatusForbidden,
		api.ReasonNotForBrowsers)
	ann.get(api.PathClusterConf+"?secrets=1").refused(http.StatusForbidden, api.ReasonNotForBrowsers)
	ann.post("/v1/cluster/web-login", nil).refused(http.StatusForbidden, api.ReasonRole)

	// A destructive request needs the typed name.
	ann.post(api.PathVolumes, fields{"name": "db", "size": 1 << 20}).ok()
	target := decode[api.Target](ann.post(api.PathTargets, fields{"name": "t"}))
	lun := decode[api.LUN](ann.post(api.PathLUNs, fields{"target": target.IQN, "volume": "db"}))
	for _, path := range []string{api.PathLUNs + "/t/" + cluster.JSON(lun.LUN), api.PathVolumes + "/db"} {
		for _, typed := range []string{"", "t", "DB"} {
			r := ann.do(http.MethodDelete, path, nil, api.HeaderConfirm, typed).
				refused(http.StatusPreconditionFailed, api.ReasonConfirmRequired)
			if want := r.Header.Get(api.HeaderConfirm); want != "db" {
				t.Errorf("%s expects %q", path, want)
			}
		}
		ann.do(http.MethodDelete, path, nil, api.HeaderConfirm, "db").ok()
	}

	// A new role applies at once. Removing the user closes the session and its streams, and the
	// name does not revive the password.
	adm(t, n, "user set ann --role viewer")
	ann.post(api.PathTargets, fields{"name": "u"}).refused(http.StatusForbidden, api.ReasonRole)
	stream, err := ann.client.Get("https://" + address(n) + api.PathEvents)
	if err != nil || stream.StatusCode != http.StatusOK {
		t.Fatal(stream, err)
	}
	defer stream.Body.Close()
	adm(t, n, "user remove ann")
	if _, err := io.Copy(io.Discard, stream.Body); err != nil {
		t.Errorf("the stream did not end: %v", err)
	}
	adm(t, n, "user create ann "+filepath.Join(t.TempDir(), "ann")+" --role admin")
	ann.get(api.PathNodes).refused(http.StatusUnauthorized, api.ReasonNoSession)
	ann.login("ann", password, "").refused(http.StatusForbidden, api.ReasonLoginFailed)
}
