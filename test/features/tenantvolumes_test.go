package features

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestTenantVolumes calls the volume routes through a follower, as two tenants and as an operator.
func TestTenantVolumes(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	c := inprocess.New(t, 3, cluster.Config("[storage]\nkeep_deleted = \"0s\"")).Up()
	ctx, lead := t.Context(), c.Leader()
	follower := c.Nodes[slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool { return n != lead })]
	admin, iqn := cluster.NewCaller(t, lead.API()), lead.OpenTarget(ctx, "private")
	login := func(name, path string, request func(api.CredentialCreate) any) cluster.Caller {
		csr, key, err := pki.NewCSR(name)
		if err != nil {
			t.Fatal(err)
		}
		var credential api.HostToken
		admin.OK("POST", path, request(api.CredentialCreate{CSR: string(csr)}), &credential)
		credential.Key, credential.Addresses = string(key), []string{follower.IP + ":7420"}
		client, err := token.Dial(credential, nil)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(client.Close)
		c.Wait("the follower knows "+name, time.Minute, func() (bool, string) {
			_, err := api.Get[api.Capacity](ctx, client.Client, api.PathCapacity)
			return err == nil, fmt.Sprint(err)
		})
		return cluster.NewCaller(t, client.Client)
	}
	tenant := func(name string, quota int64) cluster.Caller {
		return login(name, api.PathTenants, func(cc api.CredentialCreate) any {
			return api.TenantCreate{Name: name, Quota: quota, CredentialCreate: cc}
		})
	}
	old := admin.CreateVolume(api.VolumeCreate{Name: "red.old", Size: size, RequestID: "r"}) // created before the tenant red
	red, blue := tenant("red", 3*size), tenant("blue", 0)
	operator := login("olga", api.PathUsers, func(cc api.CredentialCreate) any {
		return api.UserCreate{Name: "olga", Role: api.RoleOperator, CredentialCreate: cc}
	})

	// Request IDs are scoped to the caller.
	mine := red.CreateVolume(api.VolumeCreate{Name: "red.a", Size: size, RequestID: "r"})
	theirs := blue.CreateVolume(api.VolumeCreate{Name: "blue.a", Size: size, Replicas: 2, RequestID: "r"})
	given := admin.CreateVolume(api.VolumeCreate{Name: "red.b", Size: size, Tenant: "red"})
	if again := red.CreateVolume(api.VolumeCreate{Name: "red.a", Size: size, RequestID: "r"}); again.UUID != mine.UUID {
		t.Errorf("the repetition returns %s, want %s", again.UUID, mine.UUID)
	}
	if got := []string{old.Tenant, mine.Tenant, theirs.Tenant, given.Tenant}; !slices.Equal(got,
		[]string{"", "red", "blue", "red"}) {
		t.Errorf("the owners are %q", got)
	}
	if names, l := red.ListVolumes("limit=9"); names != "red.a red.b" || l.Total != 2 {
		t.Errorf("red lists %q of %d", names, l.Total)
	}
	if names, _ := admin.ListVolumes("tenant=blue"); names != "blue.a" {
		t.Errorf("the volumes of blue are %q", names)
	}

	// A hidden volume must be indistinguishable from a missing one.
	for _, route := range []struct {
		method, suffix string
		in             any
	}{
		{"GET", "", nil}, {"DELETE", "", nil}, {"POST", "/resize", api.VolumeResize{Size: 2 * size}},
		{"POST", "/limit", api.VolumeLimits{IOPS: 500}}, {"POST", "/labels", api.VolumeLabels{Set: api.Labels{"a": "b"}}},
	} {
		missing := red.Fails("not_found", route.method, api.PathVolumes+"/nonesuch"+route.suffix, route.in)
		for _, name := range []string{old.Name, old.UUID, theirs.Name, theirs.UUID} {
			got := red.Fails("not_found", route.method, api.PathVolumes+"/"+name+route.suffix, route.in)
			got.Message = strings.ReplaceAll(got.Message, name, "nonesuch")
			if got != missing {
				t.Errorf("%s %s: %+v, but a missing volume is %+v", route.method, name, got, missing)
			}
		}
		if route.method != "DELETE" {
			red.OK(route.method, api.PathVolumes+"/"+mine.UUID+route.suffix, route.in, nil)
		}
	}

	for _, x := range []struct {
		who  cluster.Caller
		q    api.VolumeCreate
		want string
	}{
		{red, api.VolumeCreate{Name: "plain"}, "usage"},
		{red, api.VolumeCreate{Name: "blue.a", IfNotExists: true}, "usage"},
		{red, api.VolumeCreate{Name: "red.old", IfNotExists: true}, "exists"},
		{red, api.VolumeCreate{Name: "red.OLD"}, "exists"},
		{red, api.VolumeCreate{Name: "blue.b", Tenant: "blue"}, "denied role"},
		{red, api.VolumeCreate{Name: "red.c", Node: lead.Name}, "denied role"},
		{red, api.VolumeCreate{Name: "red.c", Store: "file:" + t.TempDir() + "/missing"}, "denied role"},
		{red, api.VolumeCreate{Name: "red.c"}, "refused quota"},
		{operator, api.VolumeCreate{Name: "c", Store: "file:" + t.TempDir() + "/missing"}, "denied role"},
		{operator, api.VolumeCreate{Name: "blue.c", Tenant: "blue"}, "denied role"},
		{admin, api.VolumeCreate{Name: "blue.c"}, "usage"},
		{admin, api.VolumeCreate{Name: "BLUE.c"}, "usage"},
		{admin, api.VolumeCreate{Name: "c", Tenant: "blue"}, "usage"},
		{admin, api.VolumeCreate{Name: "red.b", IfNotExists: true}, "conflict mismatch"},
	} {
		x.q.Size = size
		if got := x.who.Fails(x.want, "POST", api.PathVolumes, x.q); x.q.Name == "red.OLD" &&
			strings.Contains(got.Message, old.Name) {
			t.Errorf("the message names a hidden volume: %s", got.Message)
		}
	}
	// An operator may choose nodes, so the refusal names that role.
	e := blue.Fails("denied role", "POST", api.PathVolumes, api.VolumeCreate{Name: "blue.c", Size: size, Node: lead.Name})
	if !strings.Contains(e.Message, "operator role") {
		t.Errorf("the refusal of a node is %q", e.Message)
	}
	red.Fails("refused quota", "POST", api.PathVolumes+"/red.b/resize", api.VolumeResize{Size: 2 * size})
	red.Fails("denied role", "DELETE", api.PathVolumes+"/red.a?now=1", nil)
	red.Fails("denied role", "GET", api.PathVolumes+"?tenant=blue", nil)
	red.Fails("denied role", "GET", api.PathCapacity+"?tenant=blue", nil)
	operator.Fails("denied role", "POST", api.PathLUNs, api.LUNCreate{Target: iqn, Volume: "c", Size: size, Store: "mem:"})
	operator.Fails("denied role", "POST", api.PathVolumes+"/blue.a/verify", api.VolumeScrub{From: theirs.Primary})
	operator.Fails("denied role", "DELETE", api.PathVolumes+"/red.a/replicas/"+mine.Primary, nil)
	operator.OK("DELETE", api.PathVolumes+"/blue.a/replicas/"+theirs.Members[1].Node, nil, nil)

	// The targets of the cluster stay hidden, even if one exports the tenant's volume.
	admin.OK("POST", api.PathLUNs, api.LUNCreate{Target: iqn, Volume: "blue.a", LUN: 1}, nil)
	refusal := blue.Fails("refused attached", "DELETE", api.PathVolumes+"/blue.a", nil)
	if _, l := blue.ListVolumes(""); strings.Contains(cluster.JSON(l)+cluster.JSON(refusal), iqn) {
		t.Errorf("blue learns of the target: %s %+v", cluster.JSON(l), refusal)
	}

	// A tenant's deletion frees the quota, and is reversible although keep_deleted is 0.
	var done api.Done
	if red.OK("DELETE", api.PathVolumes+"/red.b", nil, &done); !strings.Contains(done.Message, "an operator can undelete") {
		t.Errorf("the answer to the deletion is %q", done.Message)
	}
	var capacity api.Capacity
	red.OK("GET", api.PathCapacity+"?replicas=3", nil, &capacity)
	if capacity.Provisioned != 2*size || capacity.Largest != size || capacity.QuotaLeft == nil || *capacity.QuotaLeft != size {
		t.Error(cluster.JSON(capacity))
	}
	undelete := api.PathDeleted + "/red.b/undelete"
	operator.Fails("usage", "POST", undelete, api.VolumeUndelete{As: "blue.b"})
	operator.OK("POST", undelete, api.VolumeUndelete{}, nil)
	red.OK("GET", api.PathVolumes+"/"+given.UUID, nil, nil)
}
