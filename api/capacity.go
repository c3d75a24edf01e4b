package api

// PathCapacity is the path of the space that is available for volumes.
const PathCapacity = "/v1/capacity"

// RouteGetCapacity returns the space for new volumes.
var RouteGetCapacity = declare[CapacityQuery, Capacity]("GET", PathCapacity, ForReadersAndTenants, watched,
	"?replicas=N: for volumes with N replicas (default: the cluster's, or 1); ?tenant=NAME: for that tenant")

// CapacityQuery describes the volumes for which the capacity is computed.
type CapacityQuery struct {
	// Replicas is the number of replicas of each volume. The default is Defaults.Replicas, or else 1.
	Replicas int `query:"replicas,positive"`
	// Tenant applies the quota of that tenant.
	Tenant string `query:"tenant"`
}

// Capacity is the space for volumes with a given number of replicas. All sizes are in bytes of
// volume size, so they count one replica.
type Capacity struct {
	APIVersion string `json:"apiVersion" yaml:"apiVersion"`
	Replicas   int    `json:"replicas" yaml:"replicas"`
	// Nodes is the number of storage nodes that are online. Free and Largest count only these.
	Nodes int `json:"nodes" yaml:"nodes"`
	// Free is how much data the disks can still take. Volumes are thin, so only writes reduce it.
	Free int64 `json:"free" yaml:"free"`
	// Provisioned is the total size of the tenant's volumes, or of all volumes if Tenant is empty.
	Provisioned int64 `json:"provisioned" yaml:"provisioned"`
	// Largest is the largest size that a new volume can have now. It can exceed Free.
	Largest int64 `json:"largest" yaml:"largest"`
	// Tenant is the tenant to which Provisioned, Largest and the quota refer.
	Tenant string `json:"tenant,omitempty" yaml:"tenant,omitempty"`
	// Quota is the tenant's quota, or 0 if there is none.
	Quota int64 `json:"quota,omitempty" yaml:"quota,omitempty"`
	// QuotaLeft is how much more the tenant may provision. It is missing if there is no quota.
	QuotaLeft *int64 `json:"quota_left,omitempty" yaml:"quota_left,omitempty"`
}
