package api

// PrincipalKind says what kind of identity makes a request.
type PrincipalKind string

// The kinds of principals.
const (
	// KindRoot is root on a node, which uses the local socket. The principal has the node's name.
	KindRoot PrincipalKind = "root"
	// KindUser is a person or a program with a certificate and a role.
	KindUser PrincipalKind = "user"
	// KindHost is a host outside the cluster, which only attaches disks.
	KindHost PrincipalKind = "host"
	// KindTenant is a program that manages its own volumes and hosts, such as a CSI driver.
	KindTenant PrincipalKind = "tenant"
)

// Role says what a user may do. Each role includes the roles before it.
type Role string

// The roles.
const (
	RoleViewer   Role = "viewer"   // reads everything except secrets
	RoleOperator Role = "operator" // does the daily work, but destroys no data and grants no rights
	RoleAdmin    Role = "admin"    // does everything
)

// Includes reports whether the role r may do everything that the role other may do.
func (r Role) Includes(other Role) bool {
	rank := map[Role]int{RoleViewer: 1, RoleOperator: 2, RoleAdmin: 3}
	return rank[other] > 0 && rank[r] >= rank[other]
}

// Principal is the identity on whose behalf a request is made.
type Principal struct {
	Kind PrincipalKind `json:"kind" yaml:"kind"`
	Name string        `json:"name" yaml:"name"`
	// Role is set for users and for root.
	Role Role `json:"role,omitempty" yaml:"role,omitempty"`
	// Tenant is the name of a tenant, or of the tenant that manages a host.
	Tenant string `json:"tenant,omitempty" yaml:"tenant,omitempty"`
	// Key is the SHA-256 of the public key that the principal presented, in hex. Root has none.
	Key string `json:"key,omitempty" yaml:"key,omitempty"`
}

// String returns the kind and the name, for example "user ann".
func (p Principal) String() string {
	if p.Kind == KindRoot {
		return "root on " + p.Name
	}
	return string(p.Kind) + " " + p.Name
}

// Sees reports whether the principal may know of a volume or host that belongs to the tenant owner.
// The owner is empty for an object of the cluster itself. A tenant and its hosts see only the
// tenant's objects, and a request for any other object is answered with CodeNotFound.
func (p Principal) Sees(owner string) bool { return p.Tenant == "" || p.Tenant == owner }

// Require returns an error with CodeDenied unless the principal has at least the given role. A handler
// calls it when a request can delete or override more than its route implies. In the error message,
// action follows the words "may not".
func (p Principal) Require(role Role, action string) error {
	if p.Role.Includes(role) {
		return nil
	}
	return Errorf(CodeDenied, "ask an administrator", "%v may not %s: the %s role is required", p, action, role).
		WithReason(ReasonRole)
}
