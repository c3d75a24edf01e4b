package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"
	"time"

	"github.com/pquerna/otp/totp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// storeAccess creates users, a tenant, a restricted host and a login for the web console.
func (w *featureWriter) storeAccess() {
	w.adm("user create reader FILES/reader --role viewer",
		"user create boss FILES/boss --role admin",
		"user create removed FILES/removed --role admin",
		"user remove removed --yes",
		"tenant create k8s FILES/k8s.token --quota 16M",
		"volume create k8s.data --tenant k8s --size 4M --replicas 2 --node n1,n2",
		"volume create www --size 4M --replicas 2 --node n1,n2",
		"host token create web1 FILES/web1.token --volume www",
		"web name add san.example.org --node n1")

	var link api.WebLink
	if err := json.Unmarshal(w.adm("web link --user console --role operator -o json"), &link); err != nil {
		w.t.Fatal(err)
	}
	_, token, _ := strings.Cut(link.URL, "#")
	post := consoleSession(w.t, w.c)
	mustPost := func(path string, in map[string]any) map[string]any {
		out, status, now := post(path, in)
		if status != http.StatusOK {
			w.t.Fatalf("POST %s at %v: status %d: %v", path, now, status, out)
		}
		return out
	}
	mustPost("enter", map[string]any{"token": token, "password": releasePassphrase})
	w.TOTP = fmt.Sprint(mustPost("totp/begin", nil)["secret"])
	mustPost("totp/enable", map[string]any{"secret": w.TOTP, "code": oneTimeCode(w.t, w.TOTP, time.Now())})
}

// checkAccess checks that each credential of storeAccess still has exactly its rights.
func checkAccess(t *testing.T, c *cluster.Cluster, want storedFeatures) {
	t.Helper()
	dial := func(keys *pki.Files, err error) *api.Client {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		client := api.DialTLS(c.Nodes[0].IP+":7420", keys.ClientTLS(want.now, pki.Want{Role: pki.Node}))
		t.Cleanup(client.Close)
		return client
	}
	user := func(dir string) *api.Client { return dial(pki.LoadFiles(storedFile(c, dir))) }
	token := func(file string) *api.Client {
		var token api.HostToken
		readJSON(t, storedFile(c, file), &token)
		return dial(pki.TokenFiles([]byte(token.Cert), []byte(token.Key), []byte(token.CAs)))
	}
	expectSelf(t, "the administrator", user("boss"), "")
	expectSelf(t, "the viewer", user("reader"), "")
	expectSelf(t, "the removed user", user("removed"), api.ReasonRevoked)
	expectSelf(t, "the host", token("web1.token"), "")

	create := func(by *api.Client) *api.Error {
		_, err := retryIfUnknown(t, func(ctx context.Context) (api.Volume, error) {
			return api.Post[api.Volume](ctx, by, api.PathVolumes, api.VolumeCreate{Name: "k8s.more", Size: 16 << 20})
		})
		if err == nil {
			t.Fatal("the viewer or the tenant has created a volume of 16 MiB")
		}
		return api.AsError(err)
	}
	if e := create(user("reader")); e.Code != api.CodeDenied {
		t.Errorf("the viewer is not denied a change: %v", e)
	}
	tenant := token("k8s.token")
	if e := create(tenant); e.Reason != api.ReasonQuota {
		t.Errorf("the tenant's quota is not enforced: %v", e)
	}
	if l, err := api.Get[api.List[api.Volume]](t.Context(), tenant, api.PathVolumes); err != nil || len(l.Items) != 1 {
		t.Errorf("the tenant sees %s, %v; it has one volume", cluster.JSON(l.Items), err)
	}
	if want.Format >= 4 { // an operator's I/O limit is a ceiling
		cluster.NewCaller(t, tenant).Fails("refused quota", "POST", api.PathVolumes+"/k8s.data/limit", api.VolumeLimits{IOPS: 9000})
	}

	post := consoleSession(t, c)
	login := map[string]any{"name": "console", "password": releasePassphrase}
	out, status, now := post("login", login)
	if status == http.StatusOK {
		t.Errorf("the login needs no second factor: %v", out)
	}
	login["code"] = oneTimeCode(t, want.TOTP, now)
	if out, status, _ := post("login", login); status != http.StatusOK {
		t.Errorf("the login with the password and the second factor has status %d: %v", status, out)
	}
}

func oneTimeCode(t *testing.T, secret string, now time.Time) string {
	t.Helper()
	code, err := totp.GenerateCode(secret, now)
	if err != nil {
		t.Fatal(err)
	}
	return code
}

// consoleSession returns a function that posts to a path under /v1/web of the first node's web
// console, and keeps the cookies. That function also returns the time on the node.
func consoleSession(t *testing.T, c *cluster.Cluster) func(string, map[string]any) (map[string]any, int, time.Time) {
	t.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	n := c.Nodes[0]
	client := &http.Client{Jar: jar, Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}} // the certificate is self-signed
	return func(path string, in map[string]any) (out map[string]any, status int, now time.Time) {
		t.Helper()
		body, _ := json.Marshal(in) // the callers pass only strings
		c.Wait("the web console responds", time.Minute, func() (bool, string) {
			r, err := client.Post("https://"+n.IP+":7426"+api.PathWeb+"/"+path, "application/json", bytes.NewReader(body))
			if err != nil {
				return false, err.Error()
			}
			defer r.Body.Close()
			out, status = nil, r.StatusCode
			err = json.NewDecoder(r.Body).Decode(&out)
			return err == nil && status < http.StatusInternalServerError, fmt.Sprint(status, out, err)
		})
		return out, status, clockOf(t, n)
	}
}
