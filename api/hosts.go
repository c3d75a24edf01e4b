package api

import "time"

// PathHosts is the path of the hosts outside the cluster that may attach disks.
const PathHosts = "/v1/hosts"

// These are the routes for hosts.
var (
	RouteListHosts  = declare[None, List[Host]]("GET", PathHosts, ForReadersAndTenants, watched, "")
	RouteCreateHost = declare[HostCreate, HostToken]("POST", PathHosts, ForAdmins, privileged,
		"replaces the host's previous token")
	RouteSetHost = declare[Named[HostSet], Host]("POST", PathHosts+"/{name}", ForAdmins,
		privileged, "the host keeps its token")
	RouteRemoveHost = declare[ByName, Done]("DELETE", PathHosts+"/{name}", ForAdminsAndTenants, destructive,
		"the host must have no disks")
)

// Host is a host outside the cluster that may attach disks, and do nothing else.
type Host struct {
	Name    string `json:"name" yaml:"name"`
	Created uint64 `json:"created" yaml:"created"` // log index
	// Restricted reports that the host may attach only Volumes. Otherwise it may attach any free
	// volume.
	Restricted bool  `json:"restricted,omitempty" yaml:"restricted,omitempty"`
	Volumes    Words `json:"volumes,omitempty" yaml:"volumes,omitempty"`
	// Tenant is the tenant that manages the host, if any.
	Tenant string `json:"tenant,omitempty" yaml:"tenant,omitempty"`
	// ReportsRemoval is set for a managed host. Every node then sets Error.NoDisks in its responses
	// to the host after the host's record was removed. Release 0.3.0 omits it.
	ReportsRemoval bool `json:"reports_removal,omitempty" yaml:"reports_removal,omitempty"`
	// Credential is the host's token.
	Credential Credential `json:"credential,omitzero" yaml:"credential,omitempty"`
}

// HostCreate creates the token of a host.
type HostCreate struct {
	Name string `json:"name" audit:"show"`
	CSR  string `json:"csr"` // PEM; the private key stays with the caller
	// Volumes restricts the token to these volumes, given by name or UUID. If it is nil, a new host
	// may attach any free volume and an existing host keeps its restriction. An empty list is
	// refused.
	Volumes *Words `json:"volumes,omitempty" audit:"show"`
	// ValidFor is the lifetime of the token. 0 means five years, which is also the maximum.
	ValidFor time.Duration `json:"valid_for_ns,omitempty"`
}

// HostSet changes which volumes a host may attach. Exactly one of its fields must be set.
type HostSet struct {
	// Volumes replaces the list of volumes.
	Volumes Words `json:"volumes,omitempty" audit:"show"`
	// AddVolumes extends the list of a restricted host.
	AddVolumes Words `json:"add_volumes,omitempty" audit:"show"`
	// AnyVolume removes the restriction.
	AnyVolume bool `json:"any_volume,omitempty"`
}

// HostToken is the credential of a host, with what the host needs to find and verify the cluster.
type HostToken struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	Name       string `json:"name" yaml:"name"`
	// Ends is the expiry at the time of creation. A renewal does not change the token.
	Ends      time.Time `json:"ends" yaml:"ends"`
	Addresses []string  `json:"addresses" yaml:"addresses"` // HOST:PORT of the nodes' API
	Cert      string    `json:"cert" yaml:"cert"`           // PEM, like the following fields
	Key       string    `json:"key,omitempty" yaml:"key,omitempty"`
	CAs       string    `json:"cas" yaml:"cas"`
}
