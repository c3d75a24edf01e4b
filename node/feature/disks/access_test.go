package disks

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// attach sends a request through the follower, or for root on n1 to the leader, and expects a
// grant.
func (l *lab) attach(c httpapi.Caller, q api.DiskAttach) api.DiskGrant {
	l.t.Helper()
	g, e := call[api.DiskGrant](l.t.Context(), l.t, l.nodeOf(c), c, "POST", api.PathDisks, q)
	if e.Code != "" {
		l.t.Fatalf("%v, %+v: %+v", c.Principal, q, e)
	}
	return g
}

func (l *lab) nodeOf(c httpapi.Caller) *httpapi.Router {
	if c == root {
		return l.here
	}
	return l.there
}

func (l *lab) detach(c httpapi.Caller, path string) {
	l.t.Helper()
	if _, e := call[api.Done](l.t.Context(), l.t, l.nodeOf(c), c, "DELETE", api.PathDisks+"/"+path, nil); e.Code != "" {
		l.t.Fatalf("%v, detach %s: %+v", c.Principal, path, e)
	}
}

// refused expects that a request fails without reaching the Raft log. The request is an
// api.DiskAttach, or the end of the path of a detach.
func (l *lab) refused(c httpapi.Caller, q any, code api.Code, reason api.Reason) api.Error {
	l.t.Helper()
	method, path, before := "POST", api.PathDisks, l.cluster.Index()
	if s, ok := q.(string); ok {
		method, path = "DELETE", path+"/"+s
	}
	_, e := call[api.DiskGrant](l.t.Context(), l.t, l.nodeOf(c), c, method, path, q)
	if e.Code != code || e.Reason != reason {
		l.t.Errorf("%v, %.200v: got %+v, want %s (%s)", c.Principal, fmt.Sprintf("%+v", q), e, code, reason)
	}
	if l.cluster.Index() != before {
		l.t.Errorf("%v, %.200v: the refused request was proposed", c.Principal, fmt.Sprintf("%+v", q))
	}
	return e
}

func (l *lab) list(c httpapi.Caller) []api.Disk {
	l.t.Helper()
	all, e := call[api.List[api.Disk]](l.t.Context(), l.t, l.nodeOf(c), c, "GET", api.PathDisks, nil)
	if e.Code != "" {
		l.t.Fatalf("%v: %+v", c.Principal, e)
	}
	return all.Items
}

// advice returns the number of status entries with the code that are about the named disk. All
// entries must be advice.
func (l *lab) advice(code api.ProblemCode, disk string) (n int) {
	l.t.Helper()
	for _, p := range l.part.Problems(l.picture(l.t.Context())) {
		if p.Severity != api.HealthOK {
			l.t.Errorf("%+v changes the health", p)
		}
		if p.Code == code && p.Kind == "disk" && p.Name == disk {
			n++
		}
	}
	return n
}

const payroll = "iqn.2026-11.x:payroll"

func (l *lab) exportAsLUN(volume string) {
	l.must(storage.TargetCreate{Request: "t", IQN: payroll})
	l.must(storage.LunCreate{Request: "l", Target: payroll, Number: 1, Volume: idOf(volume)})
}

func (l *lab) addService(volume string) {
	l.must(service.Define{Disabled: true, Request: "s", Spec: service.Spec{Name: "payroll",
		Resources: []service.Resource{{Name: "data", Type: "volume", Params: map[string]string{"volume": volume}}}}})
}

func TestTokenGetsNoProtectedVolume(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.exportAsLUN("db")
	l.addService("logs")
	for _, volume := range []string{"db", "logs", idOf("logs")} {
		for _, q := range []api.DiskAttach{{}, {Shared: true}, {GFS2: true}, {Shared: true, Process: "a1"}} {
			q.Volume = volume
			if e := l.refused(web1, q, api.CodeRefused, api.ReasonAttached); strings.Contains(e.Message+e.Next, "payroll") {
				t.Errorf("the refusal names another owner's object: %+v", e)
			}
		}
	}

	// An operator shares the volume deliberately, and the token then fetches that grant.
	given := l.attach(root, api.DiskAttach{Volume: "logs", Host: "web1", Shared: true})
	if g := l.attach(web1, api.DiskAttach{Volume: "logs", GFS2: true}); g.Secret != given.Secret {
		t.Errorf("got %+v, want %+v", g, given)
	}
	l.refused(web2, api.DiskAttach{Volume: "logs"}, api.CodeRefused, api.ReasonAttached)
}

func TestTokenGetsNoExclusiveDiskOfAnotherHost(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.attach(web2, api.DiskAttach{Volume: "db"})
	for _, q := range []api.DiskAttach{{Volume: "db"}, {Volume: "db", Shared: true}, {Volume: "db", GFS2: true}} {
		if e := l.refused(web1, q, api.CodeRefused, api.ReasonAttached); strings.Contains(e.Message+e.Next, "web2") {
			t.Errorf("the refusal names another host: %+v", e)
		}
	}
	l.refused(web1, api.DiskAttach{Volume: "db", Join: "web2"}, api.CodeDenied, api.ReasonRole)
	l.refused(web1, api.DiskAttach{Volume: "db", Held: true}, api.CodeConflict, api.ReasonNotHeld)
	if got := l.list(web1); len(got) != 0 {
		t.Errorf("web1 sees %+v", got)
	}
}

// attachInFormat2 applies the command with which an earlier release attached a shared disk.
func (l *lab) attachInFormat2(volume, host string) {
	key, err := l.keys.ClusterKey(l.t.Context())
	if err != nil {
		l.t.Fatal(err)
	}
	c := storage.DiskAttach{Volume: idOf(volume), Target: "iqn.2026-11.x:disk." + volume, Host: host, Shared: true,
		Initiator: config.Default().ISCSI.IQNPrefix + ":host." + host, Account: "disk:" + volume + "@" + host, Key: key.ID()}
	if c.Sealed, err = key.Seal(c.Account, []byte("secret-of-format2"), rand.Reader); err != nil {
		l.t.Fatal(err)
	}
	l.must(c)
}

// A host keeps a protected volume that an earlier release gave it, and status reports that.
func TestEarlierAttachmentSurvivesTheUpgrade(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.exportAsLUN("db")
	l.attachInFormat2("db", "web1")
	l.attachInFormat2("db", "web2")
	q := api.DiskAttach{Volume: "db", Shared: true}
	if g := l.attach(web1, q); g.Secret != "secret-of-format2" {
		t.Errorf("%+v", g)
	}
	// The earlier release returned the grant of the host that attached last.
	l.attach(web1, api.DiskAttach{Volume: "db", Held: true, InUse: true, Grant: l.cluster.Index()})

	l.attach(root, api.DiskAttach{Volume: "db", Host: "web2", Shared: true})
	if got := l.part.Problems(l.picture(t.Context())); len(got) != 1 || l.advice(api.ProblemDiskUnapproved, "db") != 1 ||
		got[0].Command != "clusteradm disk detach db --host web1" {
		t.Errorf("want one entry for web1 and none for the approved web2, got %+v", got)
	}
	l.must(storage.HostSet{Name: "web2", Key: keyOf("new")})
	if g := l.attach(hostCaller("web2", "new", ""), q); g.Secret == "secret-of-format2" {
		t.Error("the new token got the old secret")
	}
	l.detach(web1, "db/-")
	l.refused(web1, q, api.CodeRefused, api.ReasonAttached)
}

// Apply repeats the checks, so a change between the check and the command wins.
func TestChangeBeforeTheCommandIsApplied(t *testing.T) {
	t.Parallel()
	apply := func(c fsm.Command) func(*lab) { return func(l *lab) { l.must(c) } }
	for name, tc := range map[string]struct {
		change func(*lab)
		want   api.Code
	}{
		"revocation": {apply(storage.HostChange{Name: "web1", Key: keyOf("web1"), Revoke: true}), api.CodeDenied},
		"new token":  {apply(storage.HostSet{Name: "web1", Key: keyOf("new")}), api.CodeDenied},
		"restriction": {apply(storage.HostChange{Name: "web1", Key: keyOf("web1"), Restrict: true,
			Volumes: []string{idOf("logs")}}), api.CodeNotFound},
		"LUN":     {func(l *lab) { l.exportAsLUN("db") }, api.CodeRefused},
		"service": {func(l *lab) { l.addService("db") }, api.CodeRefused},
	} {
		l := newLab(t)
		l.beforeApply = func() { tc.change(l) }
		_, code, text := ask[api.DiskGrant](t, l.there, web1, "POST", api.PathDisks, api.DiskAttach{Volume: "db", Shared: true})
		if disks := l.list(root); code != tc.want || len(disks) != 0 {
			t.Errorf("%s: %s %s, disks %+v", name, code, text, disks)
		}
	}
}

func TestHiddenVolumesLookMissing(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.must(storage.HostChange{Name: "web1", Key: keyOf("web1"), Restrict: true, Volumes: []string{idOf("logs")}})
	for _, tc := range []struct {
		caller       httpapi.Caller
		host, volume string
	}{{web1, "", "db"}, {web1, "", idOf("db")}, {web2, "", "k8s.a"}, {k8s, "k8s.1", "db"}, {k8s, "k8s.1", "pve.a"},
		{hostCaller("k8s.1", "k8s.1", "k8s"), "", "pve.a"}} {
		answer := func(volume string) string {
			q := api.DiskAttach{Volume: volume, Host: tc.host, Held: true}
			text := fmt.Sprint(l.refused(tc.caller, q, api.CodeNotFound, ""))
			if p := tc.caller.Principal; p.Kind == api.KindTenant || p.Tenant == "" {
				q.Held = false
				text += fmt.Sprint(l.refused(tc.caller, q, api.CodeNotFound, ""),
					l.refused(tc.caller, volume+"/"+cmp.Or(tc.host, "-"), api.CodeNotFound, ""))
			}
			return strings.ReplaceAll(text, volume, "X")
		}
		if hidden, missing := answer(tc.volume), answer("missing"); hidden != missing {
			t.Errorf("%v can tell\n%s from\n%s", tc.caller.Principal, hidden, missing)
		}
	}
	l.attach(web1, api.DiskAttach{Volume: "logs"})
}

func TestTenantAndManagedHost(t *testing.T) {
	t.Parallel()
	l, node := newLab(t), hostCaller("k8s.1", "k8s.1", "k8s")
	l.attach(web1, api.DiskAttach{Volume: "db"})
	for _, host := range []string{"web1", "pve.1", "n1", "unknown"} {
		l.refused(k8s, api.DiskAttach{Volume: "k8s.a", Host: host}, api.CodeNotFound, "")
		l.refused(k8s, "k8s.a/"+host, api.CodeNotFound, "")
	}
	l.refused(k8s, api.DiskAttach{Volume: "k8s.a"}, api.CodeUsage, "")
	l.refused(node, api.DiskAttach{Volume: "k8s.a"}, api.CodeDenied, api.ReasonRole)
	held := api.DiskAttach{Volume: "k8s.a", Held: true}
	l.refused(node, held, api.CodeConflict, api.ReasonNotHeld)

	q := api.DiskAttach{Volume: idOf("k8s.a"), Host: "k8s.1"}
	published := l.attach(k8s, q)
	for _, g := range []api.DiskGrant{published, l.attach(k8s, q),
		l.attach(k8s, api.DiskAttach{Volume: "k8s.a", Host: "k8s.1", Held: true})} {
		if g.Secret != "" || g.User != "" || g.Grant != published.Grant || g.UUID != q.Volume {
			t.Errorf("the tenant got %+v", g)
		}
	}
	if g := l.attach(node, held); g.Secret == "" || g.Grant != published.Grant {
		t.Errorf("the host got %+v", g)
	}
	l.refused(node, "k8s.a/-", api.CodeDenied, api.ReasonRole)
	l.refused(k8s, api.DiskAttach{Volume: "k8s.a", Host: "k8s.2"}, api.CodeRefused, api.ReasonAttached)
	l.refused(k8s, api.DiskAttach{Volume: "k8s.a", Host: "k8s.1", Shared: true}, api.CodeExists, api.ReasonMismatch)
	l.refused(k8s, api.DiskAttach{Volume: "k8s.a", Host: "k8s.1", ReadOnly: true}, api.CodeExists, api.ReasonMismatch)
	revoked := k8s
	revoked.Principal.Key = keyOf("old")
	l.refused(revoked, "k8s.a/k8s.1", api.CodeDenied, api.ReasonRevoked)

	if got := l.list(node); len(got) != 1 || got[0].Access.Grant != published.Grant || len(got[0].Access.Portals) != 2 {
		t.Errorf("the host sees %+v", got)
	}
	if got := l.list(k8s); len(got) != 1 || got[0].UUID != q.Volume || got[0].Host != "k8s.1" {
		t.Errorf("the tenant sees %+v", got)
	}
	l.detach(k8s, "k8s.a/k8s.1")
	l.refused(k8s, "k8s.a/k8s.1", api.CodeNotFound, api.ReasonNotHeld)

	l.attach(root, api.DiskAttach{Volume: "k8s.a", Host: "backup"})
	e := l.refused(k8s, api.DiskAttach{Volume: "k8s.a", Host: "k8s.1", Join: "backup"}, api.CodeRefused, api.ReasonAttached)
	if text := fmt.Sprint(e, l.list(k8s)); strings.Contains(text, "backup") {
		t.Errorf("the tenant learns of another owner's host: %s", text)
	}
}

func TestNodeAndHostOfOneName(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.must(storage.HostSet{Name: "n1", Key: keyOf("n1")})
	token := hostCaller("n1", "n1", "")
	l.attach(root, api.DiskAttach{Volume: "db"})
	l.attach(token, api.DiskAttach{Volume: "logs"})
	l.refused(token, "db/-", api.CodeNotFound, api.ReasonNotHeld)
	l.refused(token, "db/n1", api.CodeNotFound, api.ReasonNotHeld)
	l.refused(root, "logs/-", api.CodeNotFound, api.ReasonNotHeld)
	if got := l.list(token); len(got) != 1 || got[0].Volume != "logs" {
		t.Errorf("the token sees %+v", got)
	}
	l.detach(root, "logs/n1")
}

func TestUserIsNotTheFollower(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	ann := httpapi.Caller{Principal: api.Principal{Kind: api.KindUser, Name: "ann", Role: api.RoleAdmin}}
	l.refused(ann, api.DiskAttach{Volume: "db"}, api.CodeUsage, "")
	l.refused(ann, "db/-", api.CodeUsage, "")
	l.attach(ann, api.DiskAttach{Volume: "db", Host: "web9"})
}

func TestRequestsThatStayOutOfTheLog(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	long := strings.Repeat("a", 3_000_000)
	for _, q := range []any{api.DiskAttach{}, api.DiskAttach{Volume: long}, api.DiskAttach{Volume: "db", After: long},
		api.DiskAttach{Volume: "db", Process: long[:65]}, api.DiskAttach{Volume: "db", Process: "a.b"},
		api.DiskAttach{Volume: "db", MaxHosts: 2}, api.DiskAttach{Volume: "db", Shared: true, MaxHosts: -1},
		long[:128] + "/-", "db/-?process=" + long[:65]} {
		if e := l.refused(web1, q, api.CodeUsage, ""); len(e.Message) > 300 {
			t.Errorf("the error has %d bytes", len(e.Message))
		}
	}
	l.refused(web1, "db/-", api.CodeNotFound, api.ReasonNotHeld)

	l.attach(web1, api.DiskAttach{Volume: "db"})
	before := l.cluster.Index()
	l.attach(web1, api.DiskAttach{Volume: "db"})
	l.attach(web1, api.DiskAttach{Volume: "db", Held: true})
	if l.cluster.Index() != before {
		t.Error("a request that changes nothing was proposed")
	}
}

func TestNewTokenReplacesTheSecret(t *testing.T) {
	t.Parallel()
	for _, held := range []bool{false, true} {
		l, renewed := newLab(t), hostCaller("web1", "new", "")
		old := l.attach(web1, api.DiskAttach{Volume: "db"})
		l.attach(web1, api.DiskAttach{Volume: "logs"})
		if n := len(l.part.Problems(l.picture(t.Context()))); n != 0 {
			t.Errorf("%d secrets are reported before the token is replaced", n)
		}
		l.must(storage.HostSet{Name: "web1", Key: keyOf("new")})
		q := api.DiskAttach{Volume: "db", Held: held, InUse: true, Grant: old.Grant}
		l.refused(web1, q, api.CodeDenied, api.ReasonRevoked)

		g := l.attach(renewed, q)
		if g.Secret == old.Secret || g.User == old.User || g.Grant != old.Grant || g.Target != old.Target || !g.SecretReplaced {
			t.Errorf("got %+v after %+v", g, old)
		}
		s := l.picture(t.Context()).Storage
		if s.Accounts[old.User] != nil || !slices.Equal(s.Targets[g.Target].Auth.Incoming, []string{g.User}) {
			t.Errorf("the old account remains: %+v", s.Targets[g.Target])
		}
		if again := l.attach(renewed, q); again.Secret != g.Secret {
			t.Error("the secret was replaced twice")
		}
		if a, b := l.advice(api.ProblemDiskSecretOutdated, "db"),
			l.advice(api.ProblemDiskSecretOutdated, "logs"); a != 0 || b != 1 {
			t.Errorf("status has %d entries for db and %d for logs", a, b)
		}
	}
}

func TestHeldChecksTheHostsOwnGrant(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	for volume, shared := range map[string]bool{"db": false, "logs": true} {
		q := api.DiskAttach{Volume: volume, Shared: shared}
		held := api.DiskAttach{Volume: volume, Held: true, InUse: true, Grant: l.attach(web1, q).Grant}
		if shared {
			l.attach(web2, q)
		}
		if g := l.attach(web1, held); g.Grant != held.Grant {
			t.Errorf("%s: the grant changed from %d to %d", volume, held.Grant, g.Grant)
		}
		l.detach(root, volume+"/web1")
		l.attach(root, api.DiskAttach{Volume: volume, Shared: shared, Host: "web1"})
		l.refused(web1, held, api.CodeRefused, api.ReasonStaleGrant)
	}
}

func TestMaxHosts(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.attach(web1, api.DiskAttach{Volume: "db", Shared: true, MaxHosts: 2})
	l.refused(web2, api.DiskAttach{Volume: "db", Shared: true, MaxHosts: 3}, api.CodeExists, api.ReasonMismatch)
	l.attach(web2, api.DiskAttach{Volume: "db", Shared: true, MaxHosts: 2})
	third := api.DiskAttach{Volume: "db", Shared: true}
	l.refused(root, third, api.CodeRefused, api.ReasonAttached)
	l.detach(web1, "db/-")
	l.attach(root, third)
}

func TestJoinRevertsToExclusive(t *testing.T) {
	t.Parallel()
	for leaves, stays := range map[string]string{"k8s.1": "k8s.2", "k8s.2": "k8s.1"} {
		l := newLab(t)
		grants := map[string]uint64{"k8s.1": l.attach(k8s, api.DiskAttach{Volume: "k8s.a", Host: "k8s.1"}).Grant}
		join := api.DiskAttach{Volume: "k8s.a", Host: "k8s.2", Join: "k8s.3"}
		l.refused(k8s, join, api.CodeRefused, api.ReasonAttached)
		join.Join = "k8s.1"
		grants["k8s.2"] = l.attach(k8s, join).Grant
		if g := l.attach(k8s, join); !g.Shared || g.Grant != grants["k8s.2"] {
			t.Errorf("repeated: %+v", g)
		}
		l.refused(root, api.DiskAttach{Volume: "k8s.a", Join: "k8s.1"}, api.CodeRefused, api.ReasonAttached)
		l.refused(root, api.DiskAttach{Volume: "k8s.a", Shared: true}, api.CodeRefused, api.ReasonAttached)

		l.detach(k8s, "k8s.a/"+leaves)
		held := api.DiskAttach{Volume: "k8s.a", Held: true, InUse: true, Grant: grants[stays]}
		if g := l.attach(hostCaller(stays, stays, "k8s"), held); g.Shared {
			t.Errorf("the disk is still shared: %+v", g)
		}
		l.detach(k8s, "k8s.a/"+stays)
		l.refused(k8s, api.DiskAttach{Volume: "k8s.a", Host: leaves, InUse: true, Grant: grants[leaves]},
			api.CodeRefused, api.ReasonStaleGrant)
	}
}

// A detach from a shared disk does not succeed, even when repeated, until the primary has drained.
func TestSharedDetachWaitsForThePrimary(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.attach(web1, api.DiskAttach{Volume: "db", Shared: true})
	l.attach(web2, api.DiskAttach{Volume: "db", Shared: true})
	for _, tc := range []struct {
		index    uint64
		draining bool
		want     api.Code
	}{{l.cluster.Index(), false, api.CodeTimeout}, {math.MaxUint64, true, api.CodeTimeout},
		{math.MaxUint64, false, api.CodeNotFound}} {
		l.report(tc.index, tc.draining)
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		_, e := call[api.Done](ctx, t, l.here, root, "DELETE", api.PathDisks+"/db/web1", nil)
		if cancel(); e.Code != tc.want {
			t.Errorf("%+v: got %+v", tc, e)
		}
	}
}
