package httpapi

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// follower is a router that records the requests that it would forward.
type follower struct {
	*Router
	caller    Caller
	forwarded []string
}

func newFollower() *follower {
	f := new(follower)
	f.Router = NewRouter(func(r *http.Request, _ api.Who) (*http.Request, error) { return WithCaller(r, f.caller), nil })
	f.OnLeader = func(bool, http.Handler) http.Handler {
		return http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { f.forwarded = append(f.forwarded, r.URL.RawQuery) })
	}
	return f
}

func (f *follower) send(method, target, body string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	f.forwarded = nil
	f.ServeHTTP(w, httptest.NewRequest(method, target, strings.NewReader(body)))
	return w
}

func succeed[Q, R any](context.Context, api.Principal, Q) (none R, _ error) { return none, nil }

// Release 0.3.0 reads every value of now as true, except "", "0" and "false".
func TestBooleansAreRespelledForOldLeaders(t *testing.T) {
	f := newFollower()
	Change(f.Router, api.RouteDeleteVolume, succeed)
	for query, want := range map[string][]string{
		"now=False": {""}, "now=NO": {""}, "now=off": {""}, "now=": {""}, "now=1": {"now=1"}, "now=True": {"now=1"},
		"now=Yes&x=y": {"now=1&x=y"}, "now=None": nil, "now=0&now=1": nil, "now=%": nil,
	} {
		w := f.send("DELETE", "/v1/volumes/db?"+query, "")
		if !slices.Equal(f.forwarded, want) || (w.Code == http.StatusOK) != (want != nil) {
			t.Errorf("%s: status %d, forwarded %q, want %q", query, w.Code, f.forwarded, want)
		}
		if warning := w.Header().Get("Warning"); (warning != "") != strings.Contains(query, "x=") {
			t.Errorf("%s: warning %q", query, warning)
		}
	}
}

// A follower of an earlier release applies the stricter rules, such as the audit, only for secrets=1.
func TestRaisedRulesAreNotBypassedThroughAnOldFollower(t *testing.T) {
	f := newFollower()
	f.caller.ID.Role = pki.Node
	Read(f.Router, api.RouteExportClusterConf, succeed)
	for value, want := range map[string]int{"1": http.StatusOK, "0": http.StatusOK, "true": api.CodeUsage.HTTP()} {
		if w := f.send("GET", api.PathClusterConf+"?secrets="+value, ""); w.Code != want {
			t.Errorf("secrets=%s: status %d, want %d", value, w.Code, want)
		}
	}
}

// The node that runs a handler checks the body and the format. A follower may be older than its leader.
func TestBodyAndFormatAreCheckedByTheLeader(t *testing.T) {
	f := newFollower()
	newer := *api.RouteSetTenant.Declaration
	newer.Format = 5
	Change(f.Router, api.Endpoint[api.Named[api.TenantSet], api.Tenant]{Declaration: &newer}, succeed)
	Change(f.Router, api.RouteRunUpgrade, succeed)
	if f.send("POST", api.PathTenants+"/red", `{"newer":1}`); len(f.forwarded) != 1 {
		t.Error("the follower has not forwarded a body with an unknown field")
	}

	f.OnLeader = func(_ bool, h http.Handler) http.Handler { return h }
	f.RequireFormat = func(uint32, string) error { return errors.New("old format") }
	for _, c := range []struct{ path, body, want string }{
		{api.PathTenants + "/red", `{"newer":1}`, "unknown field"},
		{api.PathTenants + "/red", `{"quota":1}`, "old format"},
		{api.PathTenants + "/red", "{\"quota\":1} \r\n", "old format"},
		{api.PathTenants + "/red", `{"quota":1}};`, "old format"},
		{api.PathTenants + "/red", `{"quota":1}{"quota":2}`, "one JSON value"},
		{api.PathTenants + "/red", `{},"quota":2}`, "one JSON value"},
		{api.PathUpgrade, `ignored`, "apiVersion"},
	} {
		if w := f.send("POST", c.path, c.body); !strings.Contains(w.Body.String(), c.want) ||
			(w.Code == http.StatusOK) != (c.path == api.PathUpgrade) {
			t.Errorf("%s %s: got %d %s, want %q", c.path, c.body, w.Code, w.Body, c.want)
		}
	}
}

func TestDeclarationsAreConsistent(t *testing.T) {
	for _, route := range api.Routes {
		d := route.Declaration()
		var inPath, declared []string
		for _, match := range regexp.MustCompile(`\{(\w+)\}`).FindAllStringSubmatch(d.Path, -1) {
			inPath = append(inPath, match[1])
		}
		for _, p := range d.Parameters {
			if p.InPath && p.Field.Type.Kind() == reflect.String {
				declared = append(declared, p.Name)
			}
		}
		if !slices.Equal(inPath, declared) {
			t.Errorf("%s: the request has the path parameters %v", d.Pattern(), declared)
		}
		for _, match := range regexp.MustCompile(`\?(\w+)=`).FindAllStringSubmatch(d.Text, -1) {
			if !slices.Contains(QueryNames(d), match[1]) {
				t.Errorf("%s: the text mentions the undeclared parameter %s", d.Pattern(), match[1])
			}
		}
		transfers := d.Kind == api.KindBytes || d.Kind == api.KindProgress
		if d.Method != http.MethodGet && (d.Browser == api.BrowserAny || d.Topic ||
			d.Audit == api.AuditNever && !transfers && d != api.RoutePlanRestore.Declaration) {
			t.Errorf("%s is a change with the rules of a read", d.Pattern())
		}
		if (d.Who == api.ForRoot || d.Who == api.ForOwner) && d.Browser != api.BrowserNever {
			t.Errorf("%s concerns the receiving node, but is open to browsers", d.Pattern())
		}
	}
}
