package features

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// newCaller creates a user with the given role, or a tenant if the role is empty. The caller sends its
// requests to n.
func newCaller(t *testing.T, n *cluster.Node, name string, role api.Role) cluster.Caller {
	t.Helper()
	csr, key, err := pki.NewCSR(name)
	if err != nil {
		t.Fatal(err)
	}
	var credential api.HostToken
	admin, request := cluster.NewCaller(t, n.API()), api.CredentialCreate{CSR: string(csr)}
	if role == "" {
		admin.OK("POST", api.PathTenants, api.TenantCreate{Name: name, CredentialCreate: request}, &credential)
	} else {
		admin.OK("POST", api.PathUsers, api.UserCreate{Name: name, Role: role, CredentialCreate: request}, &credential)
	}
	credential.Key, credential.Addresses = string(key), []string{n.IP + ":7420"}
	client, err := token.Dial(credential, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return cluster.NewCaller(t, client.Client)
}
