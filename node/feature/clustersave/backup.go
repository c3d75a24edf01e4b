// Package clustersave saves the cluster's configuration and keys to a file, and restores a cluster from such
// a file. node/core/savefile has the file format.
package clustersave

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Backups handles the requests to save and restore the cluster on a member.
type Backups struct {
	feature.Deps
	restorer *Restorer
}

// New returns the Backups of a member.
func New(deps feature.Deps, restorer *Restorer) *Backups {
	return &Backups{Deps: deps, restorer: restorer}
}

// Feature returns the routes of backup and restore.
func (b *Backups) Feature() feature.Feature {
	return feature.Feature{
		Routes:   b.routes,
		Problems: b.unsavedKeys,
	}
}

func (b *Backups) routes(mux *httpapi.Router) {
	httpapi.Change(mux, api.RouteSaveCluster, b.save)
	httpapi.Direct(mux, api.RoutePlanRestore, ifLogIsLost(b, b.restorer.Plan))
	httpapi.Direct(mux, api.RouteRestoreCluster, ifLogIsLost(b, b.restorer.Restore))
	httpapi.Direct(mux, api.RouteImportVolumeKeys, b.importVolumeKeys)
	httpapi.Change(mux, routeMasterKeys, b.receiveMasterKeys)
}

// ifLogIsLost returns a handler that runs h only on a node that still has its identity but an empty
// Raft log. A node that has its log must not be restored.
func ifLogIsLost[R any](b *Backups, h httpapi.Func[api.Restore, R]) httpapi.Func[api.Restore, R] {
	return func(ctx context.Context, who api.Principal, q api.Restore) (none R, _ error) {
		_, index, err := b.Raft.LastLog()
		if err != nil {
			return none, err
		}
		if index > 0 || !b.StateIsEmpty() {
			return none, api.Errorf(api.CodeExists, "clusteradm status",
				"restore is not needed: this node is a member of cluster %s and still has its Raft log",
				b.Identity.Get().Cluster)
		}
		return h(ctx, who, q)
	}
}
