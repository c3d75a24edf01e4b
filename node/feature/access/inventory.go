package access

import (
	"cmp"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// inventory is everything that the states of credentials are computed from.
type inventory struct {
	records.State
	storage *storage.State
	joins   []members.Token
	now     time.Time
	// authorities has the KeyIDs of the authorities that this node trusts.
	authorities []string
	// hostsEnded is the log index of the last key rotation that invalidated the tokens of hosts,
	// or 0.
	hostsEnded uint64
}

func (a *Access) inventory() *inventory {
	in := &inventory{now: a.Clock.Wall(), authorities: a.authorityIDs()}
	a.Cluster().Read(func(v machines.View) {
		in.State, in.storage = v.Access.State(), v.Storage.Shared()
		in.joins = v.Members.State().ListTokens()
	})
	rotation, setting := a.Keys.Change()
	in.hostsEnded = rotation.HostsEndedAt(setting.Changed)
	// A node drops the old authority shortly after the rotation is recorded as done.
	if ca, err := rotation.Authority(); err == nil && rotation.Number > 0 && !rotation.Open() {
		in.authorities = []string{pki.KeyID(ca.RawSubjectPublicKeyInfo)}
	}
	return in
}

// warningPeriod is how long before its expiry status warns about a credential. A short-lived
// credential gets the warning only in the last third of its lifetime.
const warningPeriod = 30 * 24 * time.Hour

// stateAt returns the state of a credential that is neither revoked nor invalidated by a rotation.
func stateAt(now, issued, expires time.Time) api.CredentialState {
	switch {
	case expires.IsZero():
		return api.CredentialValid
	case now.After(expires):
		return api.CredentialExpired
	case expires.Sub(now) < min(warningPeriod, expires.Sub(issued)/3):
		return api.CredentialExpiring
	}
	return api.CredentialValid
}

func usable(c api.Credential) bool {
	return c.State == api.CredentialValid || c.State == api.CredentialExpiring
}

// renewable reports whether the credential is usable or would be after a renewal.
func renewable(c api.Credential) bool { return usable(c) || c.State == api.CredentialExpired }

func (in *inventory) credential(x records.Credential) api.Credential {
	c := api.Credential{ID: x.ID(), Kind: api.PrincipalKind(x.Kind), Name: x.Name, Expires: x.Expires,
		State: stateAt(in.now, x.Issued, x.Expires)}
	if c.Kind == api.KindUser {
		c.Role = api.Role(in.Users[x.Name].Role)
		if !slices.Contains(in.authorities, x.Authority) {
			c.State = api.CredentialRotated
		}
	}
	if x.Revoked {
		c.State = api.CredentialRevoked
	}
	c.EndsWithRotation = c.Kind == api.KindUser && renewable(c)
	return c
}

func (in *inventory) hostCredential(h *storage.Host) api.Credential {
	c := api.Credential{ID: records.CredentialID(string(api.KindHost), h.Name, h.Key), Kind: api.KindHost, Name: h.Name,
		Tenant: h.Tenant, Expires: h.Expires, State: stateAt(in.now, h.Issued, h.Expires)}
	switch {
	case h.RevokedKey != "":
		c.ID, c.State = records.CredentialID(string(api.KindHost), h.Name, h.RevokedKey), api.CredentialRevoked
	case h.Created < in.hostsEnded:
		c.State = api.CredentialRotated
	}
	return c
}

// credentials returns all credentials, ordered by kind, name and expiry.
func (in *inventory) credentials() (out []api.Credential) {
	for _, x := range in.Credentials {
		out = append(out, in.credential(x))
	}
	for _, h := range in.storage.Hosts {
		out = append(out, in.hostCredential(h))
	}
	for _, t := range in.joins {
		if t.Expires.After(in.now) {
			out = append(out, api.Credential{ID: t.ID, Kind: api.KindJoin, State: api.CredentialValid,
				Expires: t.Expires, EndsWithRotation: true})
		}
	}
	slices.SortFunc(out, func(a, b api.Credential) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name), a.Expires.Compare(b.Expires),
			cmp.Compare(a.ID, b.ID))
	})
	return out
}

// EndedByRotation returns the credentials that a key rotation invalidates.
func (a *Access) EndedByRotation() []api.Credential {
	return slices.DeleteFunc(a.inventory().credentials(), func(c api.Credential) bool { return !c.EndsWithRotation })
}

// trusts reports whether this node trusts the authority with a KeyID.
func (a *Access) trusts(authority string) bool { return slices.Contains(a.authorityIDs(), authority) }

func (a *Access) authorityIDs() (ids []string) {
	for _, ca := range a.Keys.Files.CAs() {
		ids = append(ids, pki.KeyID(ca.RawSubjectPublicKeyInfo))
	}
	return ids
}
