package console

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestMain(m *testing.M) {
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

const (
	patience = 90 * time.Second
	password = "correct horse battery"
)

type fields = map[string]any

// browser has the cookies of one browser, and sends requests to one node.
type browser struct {
	t      *testing.T
	node   *cluster.Node
	client *http.Client
}

func newBrowser(t *testing.T, n *cluster.Node) *browser {
	t.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	// The tests compare the fingerprint of the self-signed certificate instead.
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}
	t.Cleanup(transport.CloseIdleConnections)
	return &browser{t, n, &http.Client{Transport: transport, Jar: jar, Timeout: patience,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}}
}

// at returns the same browser, directed at another node.
func (b *browser) at(n *cluster.Node) *browser { return &browser{b.t, n, b.client} }

func address(n *cluster.Node) string { return n.IP + ":7426" }

type response struct {
	*http.Response
	t    *testing.T
	body []byte
	err  api.Error
}

// do sends a request. The argument header has pairs of names and values.
func (b *browser) do(method, path string, in any, header ...string) response {
	b.t.Helper()
	var body []byte
	if in != nil {
		body, _ = json.Marshal(in) // the tests pass only plain values
	}
	req, err := http.NewRequestWithContext(b.t.Context(), method, "https://"+address(b.node)+path, bytes.NewReader(body))
	if err != nil {
		b.t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(header); i += 2 {
		if req.Header.Set(header[i], header[i+1]); header[i] == "Host" {
			req.Host = header[i+1]
		}
	}
	r := response{t: b.t}
	if r.Response, err = b.client.Do(req); err != nil {
		b.t.Fatal(err)
	}
	defer r.Body.Close()
	if r.body, err = io.ReadAll(r.Body); err != nil {
		b.t.Fatal(err)
	}
	_ = json.Unmarshal(r.body, &api.ErrorBody{Error: &r.err}) // other responses leave it empty
	return r
}

func (b *browser) get(path string) response {
	b.t.Helper()
	return b.do(http.MethodGet, path, nil)
}

func (b *browser) post(path string, in any, header ...string) response {
	b.t.Helper()
	return b.do(http.MethodPost, path, in, header...)
}

func (b *browser) login(name, password, code string) response {
	b.t.Helper()
	return b.post("/v1/web/login", fields{"name": name, "password": password, "code": code})
}

func (r response) String() string {
	return fmt.Sprintf("%s %s: %d %s", r.Request.Method, r.Request.URL.Path, r.StatusCode, r.body)
}

func (r response) ok() response {
	r.t.Helper()
	if r.StatusCode != http.StatusOK {
		r.t.Fatal(r)
	}
	return r
}

func (r response) refused(status int, reason api.Reason) response {
	r.t.Helper()
	if r.StatusCode != status || r.err.Reason != reason {
		r.t.Fatalf("want status %d and reason %q, got %v", status, reason, r)
	}
	return r
}

func decode[T any](r response) (v T) {
	r.t.Helper()
	if err := json.Unmarshal(r.ok().body, &v); err != nil {
		r.t.Fatal(err)
	}
	return v
}

// adm runs clusteradm on a node.
func adm(t *testing.T, n *cluster.Node, command string) string {
	t.Helper()
	out, err := n.Command(t.Context(), "clusteradm "+command)
	if err != nil {
		t.Fatalf("clusteradm %s: %v\n%s", command, err, out)
	}
	return out
}

// newLink creates a link, and returns it with its token.
func newLink(t *testing.T, n *cluster.Node, flags string) (link api.WebLink, token string) {
	t.Helper()
	if err := json.Unmarshal([]byte(adm(t, n, "web link -o json "+flags)), &link); err != nil {
		t.Fatal(err)
	}
	_, token, _ = strings.Cut(link.URL, "#")
	return link, token
}

// newUser creates a user with a link, and returns the browser that has opened the link.
func newUser(t *testing.T, n *cluster.Node, name string, role api.Role) *browser {
	t.Helper()
	_, token := newLink(t, n, "--user "+name+" --role "+string(role))
	b := newBrowser(t, n)
	b.post("/v1/web/enter", fields{"token": token, "password": password}).ok()
	return b
}

// awaitAudit waits for an audit entry, and returns the whole log as text.
func awaitAudit(t *testing.T, c *cluster.Cluster, n *cluster.Node, what string, match func(api.AuditEntry) bool) (text string) {
	t.Helper()
	c.Wait("the audit entry of "+what, patience, func() (bool, string) {
		l, err := api.Get[api.List[api.AuditEntry]](t.Context(), n.API(), api.PathAudit+"?limit=1000")
		text = fmt.Sprint(l.Items, err)
		for _, e := range l.Items {
			if match(e) {
				return true, ""
			}
		}
		return false, text
	})
	return text
}
