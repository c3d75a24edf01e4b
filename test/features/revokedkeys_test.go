package features

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

func TestATenantCannotEndARevocation(t *testing.T) {
	t.Parallel()
	n := inprocess.New(t, 1).Up().Leader()
	admin, tenant := cluster.NewCaller(t, n.API()), newCaller(t, n, "k8s", "")
	const hosts = api.PathTenants + "/k8s/hosts"
	host := func(name, key string) api.ManagedHost {
		return api.ManagedHost{Name: name, Key: strings.Repeat(key, 64)}
	}
	revoked := []string{"a", "b"}
	for _, key := range revoked {
		var h api.Host
		tenant.OK("POST", hosts, host("k8s.one", key), &h)
		admin.OK("DELETE", api.PathCredentials+"/"+h.Credential.ID, nil, nil)
	}
	for _, replacement := range []string{"c", "d", "c"} {
		tenant.OK("POST", hosts, host("k8s.one", replacement), nil)
		for _, key := range revoked {
			tenant.Fails("refused revoked", "POST", hosts, host("k8s.one", key))
			tenant.Fails("refused revoked", "POST", hosts, host("k8s.two", key))
		}
		tenant.Fails("refused revoked", "DELETE", api.PathHosts+"/k8s.one", nil)
	}
	admin.OK("DELETE", api.PathHosts+"/k8s.one", nil, nil)
	tenant.OK("POST", hosts, host("k8s.one", "a"), nil)
}

func TestARevocationNamesTheOtherHostsWithTheKey(t *testing.T) {
	t.Parallel()
	n := inprocess.New(t, 1).Up().Leader()
	admin := cluster.NewCaller(t, n.API())
	newCaller(t, n, "k8s", "")
	newCaller(t, n, "other", "")
	ids := map[string]string{}
	for name, key := range map[string]string{"k8s.one": "a", "k8s.twin": "a", "k8s.two": "b", "other.one": "a"} {
		var h api.Host
		tenant, _, _ := strings.Cut(name, ".")
		admin.OK("POST", api.PathTenants+"/"+tenant+"/hosts", api.ManagedHost{Name: name, Key: strings.Repeat(key, 64)}, &h)
		ids[name] = h.Credential.ID
	}
	var done api.Done
	admin.OK("DELETE", api.PathCredentials+"/"+ids["k8s.one"], nil, &done)
	if !strings.Contains(done.Message, "valid for k8s.twin until") {
		t.Errorf("the second host is not named: %s", done.Message)
	}
	var hosts api.List[api.Host]
	admin.OK("GET", api.PathHosts, nil, &hosts)
	for _, h := range hosts.Items {
		if (h.Credential.State == api.CredentialRevoked) != (h.Name == "k8s.one") {
			t.Errorf("the key of %s is %s", h.Name, h.Credential.State)
		}
	}
}
