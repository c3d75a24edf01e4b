package ipc

// PathRefreshHosts is the route of the control process through which the locks worker has a logical volume
// refreshed on other hosts.
const PathRefreshHosts = "/v1/cluster/logical-volume-refresh-hosts"

// RefreshRequest is the body of PathRefreshHosts.
type RefreshRequest struct {
	Volume string   `json:"volume"` // GROUP/VOLUME
	Hosts  []string `json:"hosts,omitempty"`
}
