package access

import (
	"fmt"
	"maps"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// The kinds of principals that this machine stores, with the values of api.PrincipalKind.
const (
	KindUser   = "user"
	KindTenant = "tenant"
)

// The roles of users, with the values of api.Role.
const (
	RoleViewer   = "viewer"
	RoleOperator = "operator"
	RoleAdmin    = "admin"
)

// User is a person or a program with a role.
type User struct {
	Name string `json:"name"`
	Role string `json:"role"`
}

// Tenant owns volumes and hosts.
type Tenant struct {
	Name string `json:"name"`
	// Quota limits the sum of the sizes of the tenant's volumes, in bytes. 0 means no limit.
	Quota int64 `json:"quota,omitempty"`
}

// User returns the user with a name.
func (m *Machine) User(name string) (User, bool) {
	u, ok := m.s.Users[name]
	return u, ok
}

// WasRemoved reports whether a user with this name has ever been removed.
func (m *Machine) WasRemoved(user string) bool { return m.s.RemovedUsers[user] }

// Quota implements storage.Tenants.
func (m *Machine) Quota(tenant string) (int64, bool) {
	t, ok := m.s.Tenants[tenant]
	return t.Quota, ok
}

// UserSet changes the role of a user. Value: User.
type UserSet User

// UserRemove deletes a user and all its credentials. It also accepts a name without a record,
// because such an administrator may hold a certificate of cluster format 2. Value: bool, whether
// the user had a record.
type UserRemove struct {
	Name string `json:"name"`
}

// TenantSet changes the quota of a tenant. A quota below the present usage only prevents growth.
// Value: Tenant.
type TenantSet Tenant

// TenantRemove deletes a tenant that owns nothing, and its credentials. Value: nil.
type TenantRemove struct {
	Name string `json:"name"`
}

// FSMKind implements fsm.Command.
func (UserSet) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Access, kindUserSet, 1 }

// FSMKind implements fsm.Command.
func (UserRemove) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Access, kindUserRemove, 1 }

// FSMKind implements fsm.Command.
func (TenantSet) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Access, kindTenantSet, 1 }

// FSMKind implements fsm.Command.
func (TenantRemove) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Access, kindTenantRemove, 1 }

// Validate implements fsm.Validator.
func (c *UserSet) Validate() error {
	if err := validRole(c.Role); err != nil {
		return err
	}
	return ValidName(KindUser, c.Name)
}

func validRole(role string) error {
	if role != RoleViewer && role != RoleOperator && role != RoleAdmin {
		return fmt.Errorf("invalid role %q: must be viewer, operator or admin", role)
	}
	return nil
}

// Validate implements fsm.Validator.
func (c *UserRemove) Validate() error { return ValidName(KindUser, c.Name) }

// Validate implements fsm.Validator.
func (c *TenantSet) Validate() error {
	if c.Quota < 0 {
		return fmt.Errorf("invalid quota %d: must not be negative", c.Quota)
	}
	return ValidName(KindTenant, c.Name)
}

// Validate implements fsm.Validator.
func (c *TenantRemove) Validate() error { return ValidName(KindTenant, c.Name) }

// maxTenantName leaves room in the names of volumes and hosts, which begin with the tenant's name.
const maxTenantName = 32

// ValidName returns an error unless name can be the name of a user or a tenant.
func ValidName(kind, name string) error {
	if err := members.ValidName(name); err != nil {
		return fmt.Errorf("invalid %s %w", kind, err)
	}
	if kind == KindTenant && (len(name) > maxTenantName || strings.Contains(name, ".")) {
		return fmt.Errorf("invalid tenant name %q: must have at most %d characters and no dot", name, maxTenantName)
	}
	return nil
}

func (c *UserSet) apply(m *Machine) (any, error) {
	if _, ok := m.s.Users[c.Name]; !ok {
		return nil, notFound("change user", KindUser, c.Name)
	}
	m.s.Users[c.Name] = User(*c)
	if c.Role != RoleAdmin { // a link must not grant what its creator may no longer grant
		maps.DeleteFunc(m.s.Links, func(_ string, l Link) bool { return l.By == c.Name })
	}
	return User(*c), nil
}

func (c *UserRemove) apply(m *Machine) (any, error) {
	_, existed := m.s.Users[c.Name]
	delete(m.s.Users, c.Name)
	m.s.RemovedUsers[c.Name] = true
	m.deleteCredentials(KindUser, c.Name)
	m.s.forgetUser(c.Name)
	return existed, nil
}

func (c *TenantSet) apply(m *Machine) (any, error) {
	if _, ok := m.s.Tenants[c.Name]; !ok {
		return nil, notFound("change tenant", KindTenant, c.Name)
	}
	m.s.Tenants[c.Name] = Tenant(*c)
	return Tenant(*c), nil
}

func (c *TenantRemove) apply(m *Machine) (any, error) {
	const op = "remove tenant"
	if _, ok := m.s.Tenants[c.Name]; !ok {
		return nil, notFound(op, KindTenant, c.Name)
	}
	refusal := &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Name}
	switch used := m.storage.UsageOf(c.Name); {
	case used.Volumes > 0:
		refusal.Why = fmt.Sprintf("the tenant still owns volumes (%d)", used.Volumes)
		refusal.Next = "run " + advice.Run("volume list --tenant %s", c.Name) + ", and delete them"
	case used.DeletedVolumes > 0:
		refusal.Why = fmt.Sprintf("the tenant still owns deleted volumes that can be undeleted (%d)", used.DeletedVolumes)
		refusal.Next = "run clusteradm volume list --deleted, and erase them or wait until they expire"
	case used.Hosts > 0:
		refusal.Why = fmt.Sprintf("the tenant still manages hosts (%d)", used.Hosts)
		refusal.Next = "run clusteradm host list, and remove the hosts whose names begin with " + c.Name + "."
	default:
		delete(m.s.Tenants, c.Name)
		m.deleteCredentials(KindTenant, c.Name)
		return nil, nil
	}
	return nil, refusal
}

func (m *Machine) deleteCredentials(kind, name string) {
	maps.DeleteFunc(m.s.Credentials, func(_ string, c Credential) bool { return c.Kind == kind && c.Name == name })
}

func notFound(op, kind, name string) error {
	return &fsm.Error{Kind: fsm.KindNotFound, Op: op, Why: fmt.Sprintf("%s %q not found", kind, name),
		Next: "run " + advice.Run("%s list", kind)}
}
