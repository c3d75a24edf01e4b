package api

// PathCapacity is the path of the space that is available for volumes.
const PathCapacity = "/v1/capacity"

func init() {
	serve(Route{"GET", PathCapacity, ForReadersAndTenants, nil, Capacity{},
		"?replicas=N: for volumes with N replicas (default 1); ?tenant=NAME: for that tenant"})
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
