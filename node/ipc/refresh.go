package ipc

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
)

// RouteRefreshHosts is the route of the control process through which the locks worker has a logical volume
// refreshed on other hosts.
var RouteRefreshHosts = RefreshRoute("/v1/cluster/logical-volume-refresh-hosts", api.ForRoot)

// RefreshRequest is the body of RouteRefreshHosts.
type RefreshRequest struct {
	Volume string   `json:"volume"` // GROUP/VOLUME
	Hosts  []string `json:"hosts,omitempty"`
}

// RefreshRoute declares a route that refreshes a logical volume.
func RefreshRoute(path string, who api.Who) api.Endpoint[RefreshRequest, api.Done] {
	return api.NewEndpoint[RefreshRequest, api.Done]("POST", path, who, api.Rules{AcceptUnknown: true,
		Format: clusterformat.LogicalVolumes, Feature: "refreshing a logical volume on other hosts"})
}
