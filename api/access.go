package api

import "time"

// Paths of users, tenants and credentials.
const (
	PathUsers       = "/v1/users"
	PathTenants     = "/v1/tenants"
	PathCredentials = "/v1/credentials"
	PathSelf        = "/v1/self"
)

// These are the routes for users, tenants and credentials.
var (
	RouteGetSelf = declare[None, Self]("GET", PathSelf, ForReadersAndTokens, view,
		"returns the caller's identity and how to reach the cluster")

	RouteListUsers  = declare[None, List[User]]("GET", PathUsers, ForReaders, watched, "")
	RouteCreateUser = declare[UserCreate, Certificate]("POST", PathUsers, ForAdmins, shellOnly,
		"creates the user and its first certificate")
	RouteSetUser    = declare[Named[UserSet], User]("POST", PathUsers+"/{name}", ForAdmins, privileged, "")
	RouteRemoveUser = declare[UserRemove, Done]("DELETE", PathUsers+"/{name}", ForAdmins, critical,
		"revokes all of the user's certificates; ?unrecorded=1 accepts a name that the cluster has no record of")
	RouteCreateUserCertificate = declare[Named[CredentialCreate], Certificate]("POST", PathUsers+"/{name}/certificates", ForAdmins,
		shellOnly, "")

	RouteListTenants  = declare[None, List[Tenant]]("GET", PathTenants, ForReadersAndTenants, watched, "")
	RouteCreateTenant = declare[TenantCreate, TenantToken]("POST", PathTenants, ForAdmins, privileged,
		"creates the tenant and its first token")
	RouteSetTenant    = declare[Named[TenantSet], Tenant]("POST", PathTenants+"/{name}", ForAdmins, routine, "")
	RouteRemoveTenant = declare[ByName, Done]("DELETE", PathTenants+"/{name}", ForAdmins, destructive,
		"the tenant must own nothing")
	RouteCreateTenantToken = declare[Named[CredentialCreate], TenantToken]("POST", PathTenants+"/{name}/tokens", ForAdmins,
		privileged, "the tenant's other tokens stay valid")
	RouteSetManagedHost = declare[Named[ManagedHost], Host]("POST", PathTenants+"/{name}/hosts", ForAdminsAndTenants,
		privileged, "registers a managed host, or replaces its key")

	RouteListCredentials = declare[None, List[Credential]]("GET", PathCredentials, ForReaders, watched, "omits the secrets")
	RouteRenewCredential = declare[Identified[CredentialRenew], Credential]("POST", PathCredentials+"/{id}/renew", ForAdmins,
		privileged, "extends the validity; the existing credential file keeps working")
	RouteRevokeCredential = declare[ByID, Done]("DELETE", PathCredentials+"/{id}", ForAdmins, destructive,
		"revokes the credential; for a host, it also detaches the host's disks")
)

// UserRemove is the request to remove a user.
type UserRemove struct {
	Name string `path:"name"`
	// Unrecorded accepts a name that the cluster has no record of.
	Unrecorded bool `query:"unrecorded"`
}

// Self describes the caller of a request.
type Self struct {
	APIVersion string    `json:"apiVersion" yaml:"apiVersion"`
	Principal  Principal `json:"principal" yaml:"principal"`
	// Addresses are the API addresses of the nodes that accept changes, as HOST:PORT.
	Addresses []string `json:"addresses" yaml:"addresses"`
	// CAs has the certificates of the authorities that the cluster trusts, as PEM.
	CAs string `json:"cas" yaml:"cas"`
}

// User is a person or a program with a role.
type User struct {
	Name string `json:"name" yaml:"name"`
	Role Role   `json:"role" yaml:"role"`
	// Credentials is the number of the user's valid certificates.
	Credentials int `json:"credentials" yaml:"credentials"`
}

// CredentialCreate requests a certificate for the key in CSR. The private key stays with the
// caller.
type CredentialCreate struct {
	CSR string `json:"csr"` // PEM
	// ValidFor is the lifetime of the credential. 0 means five years, which is also the maximum.
	ValidFor time.Duration `json:"valid_for_ns,omitempty"`
}

// UserCreate creates a user.
type UserCreate struct {
	Name string `json:"name" audit:"show"`
	Role Role   `json:"role" audit:"show"`
	CredentialCreate
}

// UserSet changes the role of a user, for all its certificates.
type UserSet struct {
	Role Role `json:"role" audit:"show"`
}

// Tenant is a program that manages its own volumes and hosts. Their names begin with the tenant's
// name and a dot.
type Tenant struct {
	Name string `json:"name" yaml:"name"`
	// Quota limits Provisioned, in bytes. 0 means no limit.
	Quota int64 `json:"quota" yaml:"quota"`
	// Provisioned is the sum of the sizes of the tenant's volumes, in bytes. Replicas count once.
	Provisioned int64 `json:"provisioned" yaml:"provisioned"`
	Volumes     int   `json:"volumes" yaml:"volumes"`
	Hosts       int   `json:"hosts" yaml:"hosts"`
	// Retained is the disk space of the tenant's snapshots and deleted volumes, in bytes. Replicas count
	// once. It has an allowance of the size of Quota.
	Retained int64 `json:"retained,omitempty" yaml:"retained,omitempty"`
	// OverAllowance is set while a full disk would evict the tenant's snapshots first.
	OverAllowance bool `json:"over_allowance,omitempty" yaml:"over_allowance,omitempty"`
}

// TenantCreate creates a tenant.
type TenantCreate struct {
	Name  string `json:"name" audit:"show"`
	Quota int64  `json:"quota,omitempty"` // bytes; 0 means no limit
	CredentialCreate
}

// TenantSet changes the quota of a tenant.
type TenantSet struct {
	Quota *int64 `json:"quota"` // bytes; 0 means no limit
}

// TenantToken is the credential of a tenant. It has the format of a host's token.
type TenantToken HostToken

// ManagedHost registers a host of a tenant. The host presents a self-signed certificate for its
// key. It may only list its disks and fetch the grants of those that the tenant has attached for
// it.
type ManagedHost struct {
	Name string `json:"name" audit:"show"` // TENANT.HOST
	// Key is the SHA-256 of the host's public key (SubjectPublicKeyInfo), in hex.
	Key string `json:"key" audit:"show"`
}

// KindJoin is the kind of a Credential that is a join token. No principal has this kind.
const KindJoin PrincipalKind = "join"

// CredentialState says whether a credential is accepted.
type CredentialState string

// The states of credentials.
const (
	CredentialValid    CredentialState = "valid"
	CredentialExpiring CredentialState = "expiring" // still valid, and status warns about it
	CredentialExpired  CredentialState = "expired"  // a renewal makes it valid again
	CredentialRevoked  CredentialState = "revoked"
	CredentialRotated  CredentialState = "rotated" // a key rotation has invalidated it
)

// Credential is a user's certificate, or the token of a host, a tenant or a joining node.
type Credential struct {
	ID   string        `json:"id" yaml:"id"`
	Kind PrincipalKind `json:"kind" yaml:"kind"`
	Name string        `json:"name,omitempty" yaml:"name,omitempty"`
	Role Role          `json:"role,omitempty" yaml:"role,omitempty"` // of a user
	// Tenant is the tenant that manages a host.
	Tenant string          `json:"tenant,omitempty" yaml:"tenant,omitempty"`
	State  CredentialState `json:"state" yaml:"state"`
	// Expires is zero for a managed host, whose key does not expire, and for a host token of
	// cluster format 2 until the host uses it.
	Expires time.Time `json:"expires,omitzero" yaml:"expires,omitempty"`
	// EndsWithRotation reports that the next key rotation will invalidate the credential.
	EndsWithRotation bool `json:"ends_with_rotation" yaml:"ends_with_rotation"`
}

// CredentialRenew makes a credential valid for ValidFor from now. 0 means five years.
type CredentialRenew struct {
	ValidFor time.Duration `json:"valid_for_ns,omitempty"`
}
