package access

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Credential is a key that authenticates a user or a tenant. The record decides how long the key is
// valid, not the certificate, so a renewal needs no new file.
type Credential struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
	Key  string `json:"key"` // pki.Identity.Key
	// Authority identifies the key of the authority that signed the certificate (pki.KeyID).
	Authority string `json:"authority"`
	// Issued is the time of the creation or the last renewal.
	Issued  time.Time `json:"issued"`
	Expires time.Time `json:"expires"`
	// Revoked keeps the record, because an administrator's certificate without one is accepted.
	Revoked bool `json:"revoked,omitempty"`
}

// CredentialID returns the identifier of the credential with which a principal uses a key. It
// includes the name, so that a tenant cannot register a host with the identifier of another credential.
func CredentialID(kind, name, key string) string {
	sum := sha256.Sum256([]byte(kind + "/" + name + "/" + key))
	return hex.EncodeToString(sum[:8])
}

// ID returns the identifier of the credential.
func (c Credential) ID() string { return CredentialID(c.Kind, c.Name, c.Key) }

// Credential returns the record of the key that a principal presents.
func (m *Machine) Credential(kind, name, key string) (Credential, bool) {
	c, ok := m.s.Credentials[CredentialID(kind, name, key)]
	return c, ok && c.Kind == kind && c.Name == name && c.Key == key
}

// ValidTenantKey implements storage.TenantKeys.
func (m *Machine) ValidTenantKey(tenant, key string) bool {
	c, ok := m.Credential(KindTenant, tenant, key)
	return ok && !c.Revoked
}

// AddMode says what CredentialAdd does about the principal.
type AddMode string

// The modes of CredentialAdd.
const (
	// ToExisting requires that the principal exists.
	ToExisting AddMode = "existing"
	// ToNew creates the principal, which must not exist.
	ToNew AddMode = "new"
	// ToAdmin creates the user as an administrator unless the user exists.
	ToAdmin AddMode = "admin"
	// FirstUse records an administrator's certificate that was issued without a record. It is like
	// ToAdmin, but is refused for the name of a removed user.
	FirstUse AddMode = "first-use"
)

// CredentialAdd records a credential. Repeating it changes nothing. Value: Credential.
type CredentialAdd struct {
	Credential Credential `json:"credential"`
	Mode       AddMode    `json:"mode"`
	// Role and Quota describe the user or the tenant that ToNew creates.
	Role  string `json:"role,omitempty"`
	Quota int64  `json:"quota,omitempty"`
}

// CredentialRenew sets a new expiry for a credential that is not revoked. Value: Credential.
type CredentialRenew struct {
	ID      string    `json:"id"`
	Now     time.Time `json:"now"`
	Expires time.Time `json:"expires"`
}

// CredentialRevoke invalidates a credential permanently. Value: Credential.
type CredentialRevoke struct {
	ID string `json:"id"`
}

// FSMKind implements fsm.Command.
func (CredentialAdd) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Access, kindCredentialAdd, 1 }

// FSMKind implements fsm.Command.
func (CredentialRenew) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Access, kindCredentialRenew, 1 }

// FSMKind implements fsm.Command.
func (CredentialRevoke) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Access, kindCredentialRevoke, 1
}

// Validate implements fsm.Validator.
func (c *CredentialAdd) Validate() error {
	x := c.Credential
	if key, err := hex.DecodeString(x.Key); err != nil || len(key) != sha256.Size || x.Expires.IsZero() {
		return errors.New("add credential: the key or the expiry is missing")
	}
	switch {
	case x.Kind == KindUser && c.Mode == ToNew:
		return (&UserSet{Name: x.Name, Role: c.Role}).Validate()
	case x.Kind == KindUser && (c.Mode == ToExisting || c.Mode == ToAdmin || c.Mode == FirstUse):
		return ValidName(KindUser, x.Name)
	case x.Kind == KindTenant && (c.Mode == ToNew || c.Mode == ToExisting):
		return (&TenantSet{Name: x.Name, Quota: c.Quota}).Validate()
	}
	return fmt.Errorf("add credential: invalid mode %q for a principal of kind %q", c.Mode, x.Kind)
}

func (c *CredentialAdd) apply(m *Machine) (any, error) {
	x := c.Credential
	op := "add a credential to " + x.Kind
	old, recorded := m.s.Credentials[x.ID()]
	if old.Revoked || !recorded && c.Mode == FirstUse && m.s.RemovedUsers[x.Name] {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Reason: fsm.ReasonRevoked, Op: op, Object: x.Name,
			Why: "this key was revoked", Next: "repeat the request with a new key"}
	}
	if recorded && (c.Mode == FirstUse || c.Mode == ToNew) {
		return old, nil
	}

	_, exists := m.s.Users[x.Name]
	another := advice.Run("user certificate %s DIR", x.Name)
	if x.Kind == KindTenant {
		_, exists = m.s.Tenants[x.Name]
		another = advice.Run("tenant token create %s FILE", x.Name)
	}
	switch {
	case exists && c.Mode == ToNew:
		return nil, &fsm.Error{Kind: fsm.KindExists, Op: "create " + x.Kind, Object: x.Name,
			Why: "the " + x.Kind + " already exists", Next: "run " + another + " to add another credential"}
	case exists:
	case c.Mode == ToExisting:
		return nil, notFound("add credential", x.Kind, x.Name)
	case x.Kind == KindTenant:
		m.s.Tenants[x.Name] = Tenant{Name: x.Name, Quota: c.Quota}
	case c.Mode == ToNew:
		m.s.Users[x.Name] = User{Name: x.Name, Role: c.Role}
	default:
		m.s.Users[x.Name] = User{Name: x.Name, Role: RoleAdmin}
	}
	m.s.Credentials[x.ID()] = x
	return x, nil
}

func (c *CredentialRenew) apply(m *Machine) (any, error) {
	const op = "renew credential"
	x, ok := m.s.Credentials[c.ID]
	if !ok {
		return nil, notFound(op, "credential", c.ID)
	}
	if x.Revoked {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Reason: fsm.ReasonRevoked, Op: op, Object: c.ID,
			Why: "the credential was revoked", Next: "run " + advice.Run("%s --help", x.Kind) + ", and create a new credential"}
	}
	x.Issued, x.Expires = c.Now, c.Expires
	m.s.Credentials[c.ID] = x
	return x, nil
}

func (c *CredentialRevoke) apply(m *Machine) (any, error) {
	x, ok := m.s.Credentials[c.ID]
	if !ok {
		return nil, notFound("revoke credential", "credential", c.ID)
	}
	x.Revoked = true
	m.s.Credentials[c.ID] = x
	return x, nil
}
