package verbs

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// A token that is no longer valid cannot detach a disk, so the advice must not depend on it.
func TestServedDiskOfARevokedToken(t *testing.T) {
	t.Parallel()
	f := newFake(t, map[string]any{"DELETE " + api.PathDisks + "/db/-": api.Errorf(api.CodeDenied, "",
		"the token was revoked or replaced").WithReason(api.ReasonRevoked)})
	cl := api.Dial(f.socket)
	defer cl.Close()
	h := &heldDisk{cl: cl, request: api.DiskAttach{Volume: "db", Process: "a1"}, grant: api.DiskGrant{Host: "web1"}}
	e := api.AsError(h.detach(t.Context(), nil))
	if e.Code != api.CodeDenied || strings.Contains(e.Message, "is still attached to this host") ||
		!strings.Contains(e.Next, "clusteradm disk detach db --host web1") {
		t.Errorf("got %q, next: %q", e.Message, e.Next)
	}
}

// A tenant never receives a CHAP secret, so its script could not log in.
func TestTenantGetsNoScript(t *testing.T) {
	t.Parallel()
	f := newFake(t, map[string]any{
		"GET " + api.PathSelf:   api.Self{Principal: api.Principal{Kind: api.KindTenant, Name: "k8s", Tenant: "k8s"}},
		"POST " + api.PathDisks: api.DiskGrant{Volume: "k8s.a", Host: "k8s.1"}})
	args := []string{"disk", "attach", "k8s.a", "--print", "k8s.1"}
	if r := f.run(t, "", args...); r.code == 0 || r.out != "" || !strings.Contains(r.err, "-o json") {
		t.Errorf("%+v", r)
	}
	for _, q := range f.requests() {
		if strings.HasPrefix(q.Line, "POST") {
			t.Errorf("the refused command sent %s", q.Line)
		}
	}
	if r := f.run(t, "", append(args, "-o", "json")...); r.code != 0 || !strings.Contains(r.out, "k8s.1") {
		t.Errorf("with -o json: %+v", r)
	}
}
