package upgrade

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// PathExtend is the internal route on which a node requests extended leases.
const PathExtend = "/v1/cluster/extend"

// Restarts implements both the node's and the leader's side of lease extensions for restarts.
type Restarts struct {
	feature.Deps
	renew func() // renews the lease immediately

	staying atomic.Bool
}

// NewRestarts returns the Restarts of a member. renew must renew the node's lease immediately.
func NewRestarts(deps feature.Deps, renew func()) *Restarts {
	return &Restarts{Deps: deps, renew: renew}
}

// Feature returns the route and the leader task that manage lease extensions.
func (re *Restarts) Feature() feature.Feature {
	return feature.Feature{
		Routes:      func(mux *httpapi.Router) { httpapi.Change(mux, routeExtend, re.Extend) },
		LeaderTasks: []leader.Task{re.InfrequentTask("remove the lease extensions of restarted nodes", re.endExtensions)},
	}
}

// Restarting reports whether this process is stopping while its workers keep running.
func (re *Restarts) Restarting() bool { return re.staying.Load() }

// Lease returns the duration of the extended lease for a restart of the control process. It is long
// enough to unpack and start a new binary. It is also how long a failure of the node during the
// restart goes undetected. The result grows with ttl, because a longer ordinary lease indicates
// slow nodes.
func Lease(ttl time.Duration) time.Duration {
	return min(max(10*time.Second, 3*ttl), members.MaxLease)
}

// ExtendLease obtains an extended lease for the time during which no control process renews it. If
// that fails, the next process has only the remainder of the ordinary lease.
func (re *Restarts) ExtendLease(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	re.staying.Store(true)
	id := re.Self()
	lease := Lease(re.Config.Times().TTL)
	q := members.Extend{Node: id.Node, Incarnation: id.Incarnation, Lease: lease}
	for {
		err := re.ToLeader(ctx, routeExtend.With(q), func() error { _, err := re.grantExtension(ctx, q); return err })
		if err == nil {
			break
		}
		if re.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return err
		}
	}
	re.renew() // only once, because repeated requests slow a busy leader further
	for re.LeaseLeft() < lease*9/10 {
		if re.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return fmt.Errorf("the leader did not extend the lease: %w", ctx.Err())
		}
	}
	// Give the new lease time to reach the workers before this process exits.
	return re.Clock.Sleep(ctx, 50*time.Millisecond)
}

var routeExtend = httpapi.NodeRoute[members.Extend, api.Done]("POST", PathExtend, api.ForItself)

// Extend handles a request for extended leases on the leader.
func (re *Restarts) Extend(ctx context.Context, _ api.Principal, q members.Extend) (api.Done, error) {
	if err := httpapi.AsItself(ctx, q.Node); err != nil {
		return api.Done{}, err
	}
	res, err := re.grantExtension(ctx, q)
	if err != nil {
		return api.Done{}, err
	}
	return api.Done{APIVersion: api.Version, Index: res.Index}, nil
}

// grantExtension allows a node to have extended leases. It calls Table.Stay first, so that the
// extension does not count as finished before the first extended lease is granted.
func (re *Restarts) grantExtension(ctx context.Context, q members.Extend) (fsm.Result, error) {
	re.Table.Stay(q.Node)
	return re.Apply(ctx, q)
}

// endExtensions removes a node's lease extension once no extended lease can still be valid.
func (re *Restarts) endExtensions(ctx context.Context) {
	var over []members.Record
	re.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Active() && r.Lease > 0 {
				over = append(over, r)
			}
		}
	})
	for _, r := range over {
		if !re.Table.Restarted(localnode.MemberOf(&r)) {
			continue
		}
		actx, cancel := context.WithTimeout(ctx, re.Config.Times().TTL)
		_, err := re.Apply(actx, members.Extend{Node: r.Name, Incarnation: r.Incarnation})
		cancel()
		if err != nil && ctx.Err() == nil {
			re.Log.Warn("cannot remove the lease extension of a restarted node", zap.String("peer", r.Name), zap.Error(err))
		} else if err == nil {
			re.Log.Info("lease extension of a restarted node removed", zap.String("peer", r.Name))
		}
	}
}
