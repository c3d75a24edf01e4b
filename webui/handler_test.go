package webui

import (
	"compress/gzip"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/webipc"
)

const testCookie = cookieName + "=secret"

// newTestHandler returns a handler whose control process is control.
func newTestHandler(t *testing.T, control http.HandlerFunc) http.Handler {
	t.Helper()
	srv := httptest.NewServer(control)
	t.Cleanup(srv.Close)
	h, err := New(Config{
		Dial: func(ctx context.Context) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", srv.Listener.Addr().String())
		},
		Site: func() Site { return Site{Cluster: "demo", Node: "n1", Hosts: []string{"n1"}} },
	})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// send serves one request. The argument header has pairs of names and values.
func send(h http.Handler, method, target, body string, header ...string) *httptest.ResponseRecorder {
	if strings.HasPrefix(target, "/") {
		target = "https://n1:7426" + target
	}
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

func TestRequestsThatNeverReachTheControlProcess(t *testing.T) {
	t.Parallel()
	h := newTestHandler(t, func(_ http.ResponseWriter, r *http.Request) { t.Errorf("the control process got %s", r.URL) })
	const jsonType = "application/json"
	for _, c := range []struct {
		method, target, body string
		header               []string
		want                 int
	}{
		{"GET", "/v1/volumes", "", nil, 401},
		{"GET", "/volumes/db.old", "", nil, 303},
		{"GET", "/index.html", "", nil, 303},
		{"GET", "/volumes/db.old", "", []string{"Cookie", testCookie}, 200},
		{"GET", "/app-AAAAAAAA.js", "", []string{"Cookie", testCookie}, 404},
		{"GET", "/auth/pages.html", "", nil, 404},
		{"POST", webipc.Prefix + webipc.Login, "", []string{"Cookie", testCookie}, 405},
		{"POST", "/v1/.." + webipc.Prefix + webipc.Login, "", []string{"Cookie", testCookie}, 307},
		{"GET", "https://rebound.example/login", "", nil, 421},
		{"GET", "https://N1.:7426/login", "", nil, 200},
		{"GET", "https://[2001:db8::1]/login", "", nil, 200},
		{"POST", "/login", "", []string{"Origin", "https://other.example"}, 403},
		{"DELETE", "/v1/volumes/db", "", []string{"Cookie", testCookie, "Sec-Fetch-Site", "same-site"}, 403},
		{"POST", "/v1/volumes", "{}", []string{"Cookie", testCookie, "Content-Type", "text/plain"}, 415},
		{"POST", "/v1/web/login", `{"nmae":"ann"}`, []string{"Content-Type", jsonType}, 400},
		{"POST", "/v1/web/login", `{"name":"ann","password":"` + strings.Repeat("x", maxPassword+1) + `"}`,
			[]string{"Content-Type", jsonType}, 400},
	} {
		w := send(h, c.method, c.target, c.body, c.header...)
		if w.Code != c.want || w.Header().Get("Content-Security-Policy") != contentSecurityPolicy {
			t.Errorf("%s %s: status %d, want %d; header %v", c.method, c.target, w.Code, c.want, w.Header())
		}
	}
}

func TestProxyPassesOnlyKnownHeaders(t *testing.T) {
	t.Parallel()
	h := newTestHandler(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		r.Header.Set("Padding", strings.Repeat("x", 4096))
		_ = json.NewEncoder(w).Encode(r.Header)
	})
	w := send(h, "GET", "/v1/volumes", "", "Cookie", testCookie+"; other=1", "Accept-Encoding", "gzip", "Last-Event-ID", "7",
		webipc.HeaderAddress, "203.0.113.9", webipc.HeaderSession, "forged", api.HeaderForwarded, "n2")
	body, err := gzip.NewReader(w.Body)
	if err != nil {
		t.Fatalf("the response is not compressed: %v", err)
	}
	var got http.Header
	if err := json.NewDecoder(body).Decode(&got); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{webipc.HeaderAddress: "192.0.2.1", webipc.HeaderSession: "secret",
		"Last-Event-ID": "7", "Cookie": "", api.HeaderForwarded: ""} {
		if got.Get(name) != want {
			t.Errorf("%s is %q, want %q", name, got.Get(name), want)
		}
	}
	w = send(h, "GET", api.PathWebSession, "", "Cookie", testCookie, "Accept-Encoding", "gzip")
	if w.Header().Get("Content-Encoding") != "" {
		t.Error("a response with a secret is compressed")
	}
}

func TestLoginForm(t *testing.T) {
	t.Parallel()
	h := newTestHandler(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		switch {
		case strings.Contains(string(body), "hunter"):
			t.Error("the control process got the password")
		case r.URL.Path == webipc.Prefix+webipc.Salt:
			_ = json.NewEncoder(w).Encode(webipc.Password{Scheme: webipc.Scheme, Salt: make([]byte, webipc.SaltSize)})
		case strings.Contains(string(body), `"ann"`):
			w.Header().Set(webipc.HeaderSession, "new")
		default:
			writeError(w, api.Errorf(api.CodeDenied, "", "<i>wrong").WithReason(api.ReasonLoginFailed))
		}
	})
	submit := func(name, next string) *httptest.ResponseRecorder {
		return send(h, "POST", "/login", url.Values{"name": {name}, "password": {"hunter2"}, "next": {next}}.Encode(),
			"Content-Type", "application/x-www-form-urlencoded")
	}
	w := submit("Ann", "/volumes?q=a")
	cookie, err := http.ParseSetCookie(w.Header().Get("Set-Cookie"))
	if err != nil || w.Header().Get("Location") != "/volumes?q=a" || cookie.Value != "new" || !cookie.Secure ||
		!cookie.HttpOnly || cookie.SameSite != http.SameSiteStrictMode {
		t.Errorf("the login sets %v: %v", w.Header(), err)
	}
	w = submit(`"><img src=x>`, "/")
	if page := w.Body.String(); w.Code != 403 || !strings.Contains(page, "&lt;img src=x&gt;") ||
		!strings.Contains(page, "&lt;i&gt;wrong") ||
		strings.Contains(page, "hunter") {
		t.Errorf("the failed login has status %d and the page\n%s", w.Code, page)
	}
	for _, next := range []string{"", "https://other.example", "//other.example", `/\other.example`,
		`/./\other.example`, "/\t/other.example"} {
		if got := localPath(next); got != "/" {
			t.Errorf("the login continues at %q", got)
		}
	}
}

func TestPagesReferToEmbeddedFiles(t *testing.T) {
	t.Parallel()
	h := newTestHandler(t, http.NotFound)
	for _, page := range []string{"/", "/login", "/enter", "/continue"} {
		html := send(h, "GET", page, "", "Cookie", testCookie).Body.String()
		files := regexp.MustCompile(`(?:src|href)="(/[^"]+\.\w+)"`).FindAllStringSubmatch(html, -1)
		if len(files) < 3 {
			t.Errorf("%s refers to %v", page, files)
		}
		for _, m := range files {
			w := send(h, "GET", m[1], "", "Accept-Encoding", "br, gzip")
			immutable := strings.Contains(w.Header().Get("Cache-Control"), "immutable")
			if w.Code != 200 || w.Header().Get("Content-Encoding") != "gzip" || immutable != strings.HasPrefix(m[1], "/app-") {
				t.Errorf("%s: status %d, header %v", m[1], w.Code, w.Header())
			}
			if again := send(h, "GET", m[1], "", "If-None-Match", w.Header().Get("ETag")); again.Code != 304 {
				t.Errorf("%s is sent again with status %d", m[1], again.Code)
			}
		}
	}
}

func TestOneAddressCannotFloodTheControlProcess(t *testing.T) {
	t.Parallel()
	l, flooder := newLimits(), addressOf(&http.Request{RemoteAddr: "[2001:db8::1]:1"})
	l.sourceOf(flooder).requests.SetLimit(0.001) // a slow machine must not refill the allowance
	for i := range addressBurst + 1 {
		if err := l.admit(t.Context(), flooder); (err == nil) != (i < addressBurst) {
			t.Fatalf("request %d: %v", i, err)
		}
		flooder = flooder.Next()
	}
	if err := l.admit(t.Context(), addressOf(&http.Request{RemoteAddr: "192.0.2.1:1"})); err != nil {
		t.Errorf("another address is refused: %v", err)
	}
}

func TestOneAddressCannotHoldAllConnections(t *testing.T) {
	t.Parallel()
	var arrived, finished sync.WaitGroup
	finish := make(chan struct{})
	h := newTestHandler(t, func(http.ResponseWriter, *http.Request) {
		arrived.Done()
		<-finish
	})
	arrived.Add(addressRunning)
	for range addressRunning {
		finished.Go(func() { send(h, "GET", api.PathEvents, "", "Cookie", testCookie) })
	}
	arrived.Wait()
	if w := send(h, "GET", "/login", ""); w.Code != http.StatusTooManyRequests {
		t.Errorf("a further request has status %d", w.Code)
	}
	other, w := httptest.NewRequest("GET", "https://n1/login", nil), httptest.NewRecorder()
	other.RemoteAddr = "192.0.2.2:1"
	if h.ServeHTTP(w, other); w.Code != http.StatusOK {
		t.Errorf("another address gets status %d", w.Code)
	}
	close(finish)
	finished.Wait()
	if w := send(h, "GET", "/login", ""); w.Code != http.StatusOK {
		t.Errorf("after the requests have ended, the status is %d", w.Code)
	}
}

func TestLoginAsksForTheCodeInASecondStep(t *testing.T) {
	t.Parallel()
	var key atomic.Value
	h := newTestHandler(t, func(w http.ResponseWriter, r *http.Request) {
		var c webipc.Credentials
		switch err := json.NewDecoder(r.Body).Decode(&c); {
		case err != nil:
			t.Error(err)
		case r.URL.Path == webipc.Prefix+webipc.Salt:
			_ = json.NewEncoder(w).Encode(webipc.Password{Scheme: webipc.Scheme, Salt: make([]byte, webipc.SaltSize)})
		case c.Code == "":
			key.Store(string(c.Key))
			writeError(w, api.Errorf(api.CodeDenied, "", "no code").WithReason(api.ReasonCodeRequired))
		case c.Code == "123456" && c.Name == "ann" && key.Load() == string(c.Key):
			w.Header().Set(webipc.HeaderSession, "new")
		default:
			writeError(w, api.Errorf(api.CodeDenied, "", "wrong").WithReason(api.ReasonLoginFailed))
		}
	})
	// submit returns the status, and the ticket if the response asks for the code.
	submit := func(form url.Values) (status int, ticket string) {
		w := send(h, "POST", "/login", form.Encode(), "Content-Type", "application/x-www-form-urlencoded")
		if strings.Contains(w.Body.String(), "hunter") {
			t.Error("the page contains the password")
		}
		if m := regexp.MustCompile(`name="token" value="(\w+)"`).FindStringSubmatch(w.Body.String()); m != nil {
			ticket = m[1]
		}
		return w.Code, ticket
	}
	status, ticket := submit(url.Values{"name": {"Ann"}, "password": {"hunter2"}})
	if status != http.StatusOK || ticket == "" {
		t.Fatalf("the first step has status %d and ticket %q", status, ticket)
	}
	for i, c := range []struct {
		name, ticket, code string
		status             int
		again              string
	}{
		{"ann", "another", "123456", 403, ""},
		{"bob", ticket, "123456", 403, ""},
		{"ann", ticket, "000000", 403, ticket},
		{"ann", ticket, "123456", 303, ""},
		{"ann", ticket, "123456", 403, ""},
	} {
		status, again := submit(url.Values{"name": {c.name}, "token": {c.ticket}, "code": {c.code}})
		if status != c.status || again != c.again {
			t.Errorf("attempt %d has status %d and ticket %q", i, status, again)
		}
	}
}
