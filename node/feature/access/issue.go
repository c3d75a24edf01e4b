package access

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/multihome"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// issued is a signed certificate. The caller must record it before it hands it out.
type issued struct {
	records.Credential
	cert string
}

// lifetime validates the requested lifetime of a credential and applies the default.
func lifetime(d time.Duration) (time.Duration, error) {
	if d < 0 || d > pki.LeafLifetime {
		return 0, api.Errorf(api.CodeUsage, "", "invalid lifetime %s: must be more than 0 and at most 1825 days", d)
	}
	if d == 0 {
		return pki.LeafLifetime, nil
	}
	return d, nil
}

// sign signs the certificate of a principal with a valid name.
func (a *Access) sign(role pki.Role, name string, q api.CredentialCreate) (issued, error) {
	life, err := lifetime(q.ValidFor)
	if err != nil {
		return issued{}, err
	}
	if a.Keys.Busy() != nil {
		return issued{}, api.Errorf(api.CodeConflict, "clusteradm cluster rotate-keys, which shows what the rotation waits for",
			"cannot create a credential while a key rotation is in progress")
	}
	ca, err := a.Keys.Authority()
	if err != nil {
		return issued{}, err
	}
	now := a.Clock.Wall().UTC().Truncate(time.Second)
	cert, key, err := ca.SignPinned([]byte(q.CSR), pki.Identity{Cluster: ca.Cluster, Role: role, Name: name}, now, life)
	if err != nil {
		return issued{}, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	kind := string(role)
	if role == pki.Admin {
		kind = records.KindUser
	}
	return issued{cert: string(cert), Credential: records.Credential{Kind: kind, Name: name, Key: key,
		Authority: pki.KeyID(ca.Cert.RawSubjectPublicKeyInfo), Issued: now, Expires: now.Add(life)}}, nil
}

// issue signs the certificate of a user or a tenant, and records it with the command add.
func (a *Access) issue(ctx context.Context, role pki.Role, name string, q api.CredentialCreate,
	add records.CredentialAdd) (issued, error) {
	kind := records.KindUser
	if role == pki.Tenant {
		kind = records.KindTenant
	}
	if err := records.ValidName(kind, name); err != nil {
		return issued{}, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	x, err := a.sign(role, name, q)
	if err != nil {
		return x, err
	}
	add.Credential = x.Credential
	x.Credential, err = apply[records.Credential](ctx, a, add)
	return x, err
}

// token returns the token of a host or a tenant, without the private key.
func (a *Access) token(x issued) api.HostToken {
	return api.HostToken{APIVersion: api.Version, Name: x.Name, Ends: x.Expires, Cert: x.cert,
		CAs: a.authorities(), Addresses: a.addresses()}
}

func (a *Access) authorities() string { return string(pki.EncodeCAs(a.Keys.Files.CAs()...)) }

func (a *Access) addresses() (out []string) {
	a.Cluster().Read(func(v machines.View) { out = apiAddresses(v.Members.State().List()) })
	return out
}

// apiAddresses returns the API addresses of the members. Witnesses come last, because they refuse most
// changes. The second address of a node follows its first, so that a dead network costs a client one timeout.
func apiAddresses(list []members.Record) []string {
	var full, witnesses []string
	for _, m := range list {
		both := multihome.OnHosts(m.Addresses.API, multihome.Pair(m.Addresses.API, m.Addresses.Alt))
		switch {
		case m.Addresses.API == "":
		case m.Roles.Storage || m.Roles.Host:
			full = append(full, both...)
		default:
			witnesses = append(witnesses, both...)
		}
	}
	return append(full, witnesses...)
}

func (a *Access) self(_ context.Context, who api.Principal, _ api.None) (api.Self, error) {
	return api.Self{APIVersion: api.Version, Principal: who,
		Addresses: a.addresses(), CAs: a.authorities()}, nil
}
