package console

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pquerna/otp/totp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// stream opens a stream, which the test closes when it ends.
func (b *browser) stream(path string) *http.Response {
	b.t.Helper()
	resp, err := b.client.Get("https://" + address(b.node) + path)
	if err != nil || resp.StatusCode != http.StatusOK {
		b.t.Fatal(resp, err)
	}
	b.t.Cleanup(func() { resp.Body.Close() })
	return resp
}

// awaitEnd fails the test unless the server ends the stream.
func awaitEnd(t *testing.T, stream *http.Response) {
	t.Helper()
	defer time.AfterFunc(20*time.Second, func() { stream.Body.Close() }).Stop()
	if _, err := io.Copy(io.Discard, stream.Body); err != nil {
		t.Errorf("the stream did not end: %v", err)
	}
}

// A viewer may change its own account, but must not be able to fill the Raft log in that way.
func TestOwnAccountChangesAreLimited(t *testing.T) {
	t.Parallel()
	n := cluster.New(t, 1).Up().Nodes[0]
	ann, vera := newUser(t, n, "ann", api.RoleAdmin), newUser(t, n, "vera", api.RoleViewer)
	secret := decode[fields](vera.post("/v1/web/totp/begin", nil))["secret"].(string)
	for i := range 300 {
		code, err := totp.GenerateCode(secret, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		r := vera.post("/v1/web/totp/"+[]string{"enable", "disable"}[i%2], fields{"secret": secret, "code": code})
		if r.err.Reason == api.ReasonRateLimit {
			ann.post("/v1/web/unlock", fields{"password": password}).ok()
			vera.post("/v1/web/logout", nil).ok()
			return
		}
		r.ok()
	}
	t.Error("a viewer has made 300 changes without a pause")
}

// A request without a valid session must not occupy a connection to the control process.
func TestRefusalDoesNotWaitForTheBody(t *testing.T) {
	t.Parallel()
	n := cluster.New(t, 1).Up().Nodes[0]
	newLink(t, n, "")
	body, unfinished := io.Pipe()
	defer unfinished.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second) // the worker allows 30 s for a body
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+address(n)+api.PathVolumes,
		io.MultiReader(strings.NewReader("{"), body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header = http.Header{"Cookie": {"__Host-blockhouse=unknown"}, "Content-Type": {"application/json"}}
	resp, err := newBrowser(t, n).client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusUnauthorized {
		t.Errorf("the status is %d", resp.StatusCode)
	}
}

// The support bundle requests every route that a viewer may read, including those of the console.
func TestSupportBundleIsComplete(t *testing.T) {
	t.Parallel()
	n := cluster.New(t, 1).Up().Nodes[0]
	var result struct{ Missing []string }
	out := adm(t, n, "support-bundle -o json "+filepath.Join(t.TempDir(), "bundle.tar.gz"))
	if err := json.Unmarshal([]byte(out), &result); err != nil {
		t.Fatal(err)
	}
	for _, part := range result.Missing {
		if strings.HasPrefix(part, "cluster/") {
			t.Errorf("a healthy cluster does not provide %s", part)
		}
	}
}

// A person who has the password must not be able to try the million one-time codes.
func TestCodesCannotBeGuessed(t *testing.T) {
	t.Parallel()
	n := cluster.New(t, 1).Up().Nodes[0]
	nextCode := addSecondFactor(newUser(t, n, "ann", api.RoleAdmin))
	login := func(from int, code string) response {
		b := newBrowser(t, n)
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(1+from))}}
		b.client.Transport.(*http.Transport).DialContext = dialer.DialContext
		return b.login("ann", password, code)
	}
	for i := range 10 {
		login(i, "wrong").refused(http.StatusForbidden, api.ReasonLoginFailed)
	}
	login(10, nextCode()).refused(http.StatusConflict, api.ReasonRateLimit)
	_, token := newLink(t, n, "--user ann")
	newBrowser(t, n).post("/v1/web/enter", fields{"token": token, "password": password + "2", "code": nextCode()}).ok()
}
