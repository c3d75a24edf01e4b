package join

import (
	"context"
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// formatQueryTime limits each query for the cluster format.
const formatQueryTime = 5 * time.Second

// formatStatus is the part of the status that every release serves. Release 0.1.0 has no Format.
type formatStatus struct {
	Stale  bool
	Format api.Format
}

// RefuseOldCluster takes back a join through address, and returns an error, if the cluster has a format that
// is too old for this version. A cluster tells its format only to members, so the check follows the join.
// If no leader responds, the node learns the format from the Raft log instead.
func RefuseOldCluster(ctx context.Context, address string, rep *Reply, files *pki.Files, now func() time.Time) error {
	call := func(address string, send func(context.Context, *api.Client, any) error, out any) error {
		ctx, cancel := context.WithTimeout(ctx, formatQueryTime)
		defer cancel()
		c := api.DialTLS(address, files.ClientTLS(now, pki.Want{Role: pki.Node}))
		defer c.Close()
		c.SetHeader(httpapi.Incarnation, fmt.Sprint(rep.Incarnation))
		c.SetHeader(httpapi.Life, fmt.Sprint(rep.Life))
		return send(ctx, c, out)
	}
	ask := func(p localnode.Peer) (s formatStatus, err error) {
		err = call(p.API, api.RouteGetStatus.With(api.None{}).SendInto, &s)
		return s, err
	}
	if s, err := ask(localnode.Peer{API: address}); err == nil && s.Format.InForce >= clusterformat.Oldest {
		return nil
	}
	statuses := localnode.AskAll(rep.Peers, ask)
	for _, p := range rep.Peers {
		s, responds := statuses[p.Name]
		if !responds || s.Stale || s.Format.InForce >= clusterformat.Oldest { // only the leader's status is not stale
			continue
		}
		next := fmt.Sprintf("upgrade the cluster to format %d first, or join with the cluster's version", clusterformat.Oldest)
		if err := call(p.API, routeLeaving.With(leaveRequest{Node: files.ID.Name}).SendInto, nil); err != nil {
			next = advice.Run("node remove %s", files.ID.Name) + ", on a member; then " + next
		}
		return api.Errorf(api.CodeRefused, next, "cluster %s runs an older release with format %d, and this version needs format %d",
			rep.Cluster, max(s.Format.InForce, settings.BaseFormat), clusterformat.Oldest)
	}
	return nil
}
