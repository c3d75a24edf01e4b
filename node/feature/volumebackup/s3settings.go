package volumebackup

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// formatWithS3Settings is the cluster format in which every node knows the settings of checkS3Settings.
const formatWithS3Settings = 4

// checkS3Settings returns an error if a request has a setting that a node may still ignore.
func (b *Backups) checkS3Settings(q api.RepositoryAdd) error {
	if q.Proxy == "" && q.SessionToken == "" && !q.VirtualHosted {
		return nil
	}
	return localnode.RequireFormat(b.Format(), formatWithS3Settings, "a proxy, a session token or virtual-hosted addressing")
}
